"""Writes a small domain set: a garden shop's quotes, each of which takes several steps from its price list.

    python examples/make_quotes.py examples

`quotes.csv` has the training rows, and `quotes_test.csv` has other orders. An answer is the bare total, so stage 1
writes the working.
"""

import csv
import random
import sys
from pathlib import Path

PRICES = {
    **{"trowel": 7, "spade": 24, "rake": 18, "hose": 32, "watering can": 13, "clay pot": 6},
    **{"seed tray": 4, "rose bush": 15, "apple tree": 45, "bird feeder": 11, "lantern": 21, "planter": 28},
}
"""Dollars for one item."""
DELIVERY = 9
FREE_DELIVERY_FROM = 150
VOUCHERS = (5, 10, 20)
TRAINING_ROWS, TEST_ROWS = 120, 60


def plural(item: str) -> str:
    return f"{item}es" if item.endswith("sh") else f"{item}s"


def make_quote(draw: random.Random) -> tuple[str, int]:
    """Returns a customer's question with the part of the price list that it needs and one more item, and its total."""
    listed = draw.sample(sorted(PRICES), draw.choice((3, 3, 4)))
    order = {item: draw.randint(2, 6) for item in draw.sample(listed, len(listed) - 1)}
    total = sum(count * PRICES[item] for item, count in order.items())
    terms = "Price list: " + ", ".join(f"{item} ${PRICES[item]}" for item in listed) + "."
    *first, last = (f"{count} {plural(item)}" for item, count in order.items())
    request = f"I would like {', '.join(first)} and {last}"
    match draw.choice(("collected", "delivered", "voucher")):
        case "delivered":
            terms += f" Delivery costs ${DELIVERY}, and is free for orders of ${FREE_DELIVERY_FROM} or more."
            request += ", delivered"
            total += DELIVERY if total < FREE_DELIVERY_FROM else 0
        case "voucher":
            voucher = draw.choice([value for value in VOUCHERS if value < total])
            request += f", and I have a voucher for ${voucher}"
            total -= voucher
    return f"{terms} {request}. How many dollars do I pay?", total


def write_quotes(folder: Path) -> None:
    """Writes both tables, which share no question, into `folder`."""
    draw = random.Random(0)
    totals: dict[str, int] = {}
    while len(totals) < TRAINING_ROWS + TEST_ROWS:
        question, total = make_quote(draw)
        totals[question] = total
    rows = list(totals.items())
    for name, part in (("quotes.csv", rows[:TRAINING_ROWS]), ("quotes_test.csv", rows[TRAINING_ROWS:])):
        with open(folder / name, "w", newline="", encoding="utf-8") as file:
            csv.writer(file, lineterminator="\n").writerows([("question", "answer"), *part])


if __name__ == "__main__":
    write_quotes(Path(sys.argv[1] if len(sys.argv) > 1 else "."))
