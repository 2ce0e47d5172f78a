"""Writes `pool.jsonl`: many messages within an FAQ's domain, each labelled with a row or the refusal (`distill.pool`).

    the rows' messages, kept or not ──┐                      ┌─ a row's answer, if the score is high
    free messages to the help page ───┼──> RowClassifier ────┼─ left out, if it is near the threshold
    keywords from both ───────────────┘                      └─ `distill.refusal`, if a free one's is low
    a row's own question, if answers are long ─────────────────> that row's answer
    a row's question with another name in it ──────────────────> `distill.refusal`

Both labels go to the same kind of message. A student whose refusals all look alike declines whatever is unfamiliar.

The first tokens of a reply decide which reply it is, so only they are trained. That makes an example a few times
cheaper than a whole answer, which the table's own stream teaches.
"""

import math
import random
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import nlargest
from itertools import cycle, pairwise
from statistics import fmean

from raft_ray.config import Config
from raft_ray.errors import DataError
from raft_ray.matching.key_facts import content_words, invented_facts
from raft_ray.matching.normalise import count_words
from raft_ray.matching.segmentation import word_spans
from raft_ray.matching.sentences import is_yes_or_no
from raft_ray.maths.sequences import common_prefix_length
from raft_ray.synthesis.example_lines import Line
from raft_ray.synthesis.interface import StreamSource, Synthesis, WrittenTexts
from raft_ray.synthesis.message_check import MessageCheck
from raft_ray.synthesis.message_writer import (
    MESSAGES_PER_REPLY,
    askable_rows,
    message_check,
    row_messages,
    write_messages,
)
from raft_ray.synthesis.neighbours import SMALL_TALK
from raft_ray.synthesis.row_classifier import RowClassifier
from raft_ray.synthesis.subjects import mentioned, split_at_names

SHOWN_QUESTIONS = 3
"""The writer of free messages learns the domain from this many of the table's questions."""
DECLINED_BELOW = 0.85
ANSWERED_ABOVE = 1.25
"""Shares of the classifier's threshold. Between them a label is too often wrong."""
MIN_DECLINED_WORDS = 2
"""Refusals of single words teach a student to decline any short message."""
MAX_SHARE = 1.3
MAX_REPEATS = 3
REFUSALS_PER_ANSWER = 0.2
"""With about twice as many, a student declines a fifth of the answerable messages."""
WHOLE_REFUSAL_EVERY = 4
"""One in this many refusals is trained to its end, since no other stream teaches its words."""
LONG_ANSWER_WORDS = 50
"""Beyond this mean length, the first tokens have too small a share of an answer's loss to tie it to its question."""
OWN_QUESTION_SHARE = 0.2
"""A row's own question is trained this often, as a share of the row's other messages."""
MAX_KEYWORDS = 3
KEYWORDS_PER_ROW = 16
"""The draws from each row's own question and answer. Every written message gives one."""
MAX_NAME_ROWS = 4
"""A name that more rows mention is the product's or the topic's, and not one choice among others."""
OTHER_NAMES = (
    *("Advanced", "Alpine", "Atlas", "Business", "Classic", "Deluxe", "Elite", "Family", "Flex", "Gold", "Horizon"),
    *("Lite", "Max", "Mini", "Nova", "Platinum", "Plus", "Premium", "Pro", "Signature", "Starter", "Ultra", "Vega"),
)
OTHER_NAMES_PER_ROW = 12
NEVER_DECLINED_COSINE = 0.6
"""A message this near to a greeting or to a question is not declined, even if it does not tell two rows apart."""


def row_classifier(synthesis: Synthesis, messages: Iterable[tuple[int, str]]) -> RowClassifier:
    """Fits the classifier to the table's checked `messages`, and to the wordings that earlier runs have trained."""
    earlier = enumerate(synthesis.earlier_rows, len(synthesis.rows))
    wordings = [(place, text) for place, row in earlier for text in row.trained]
    return RowClassifier(synthesis.once(message_check), [*messages, *wordings])


def free_messages(synthesis: Synthesis, count: int, purpose: str) -> list[str]:
    """Returns about `count` distinct messages within the table's domain. `purpose` names the phase, and seeds it."""
    questions = [row.prompt.strip() for row in synthesis.once(message_check).rows]
    draw = random.Random(f"{purpose} {synthesis.config.run.seed}")
    entries = [
        {"question": "\n".join(draw.sample(questions, min(len(questions), SHOWN_QUESTIONS)))}
        for _ in range(math.ceil(count / MESSAGES_PER_REPLY))
    ]
    written = write_messages(synthesis, "free", entries, phase=purpose)
    return list(dict.fromkeys(text for texts in written for text in texts))


def unanswerable(synthesis: Synthesis, classifier: RowClassifier, texts: list[str]) -> list[str]:
    """Returns those of `texts` that clearly no row answers. Greetings, and words from a row, are not among them."""
    check = synthesis.once(message_check)
    search = check.search
    quoted = mentioned(texts, (f"{row.prompt}\n{row.answer}" for row in check.rows))
    far = [
        text
        for text, (_, score) in zip(texts, classifier.best(texts), strict=True)
        if score < DECLINED_BELOW * classifier.threshold
        if text not in quoted and content_words(text) and count_words(text) >= MIN_DECLINED_WORDS
    ]
    cosines = search.vectors(far) @ search.vectors([*SMALL_TALK, *(row.prompt for row in check.rows)]).T
    return [text for text, own in zip(far, cosines, strict=True) if own.max() < NEVER_DECLINED_COSINE]


def _write(synthesis: Synthesis) -> WrittenTexts:
    config = synthesis.config
    if not askable_rows(synthesis):
        return WrittenTexts([], "none, since no row is a short question")
    check = synthesis.once(message_check)
    own = {text: line["row"] for line in synthesis.written["rewordings"] for text in line["questions"]}
    classifier = row_classifier(synthesis, ((index, text) for text, index in own.items()))
    draw = random.Random(config.run.seed)
    row_texts = [text for row in check.rows for text in (row.prompt, row.answer)]
    about_rows = [text for _, text in synthesis.once(row_messages)]
    about_rows += [_keywords(text, draw) for text in (*about_rows, *row_texts * KEYWORDS_PER_ROW)]
    free = free_messages(synthesis, config.distill.pool.count, "free messages")
    free += [_keywords(text, draw) for text in free]
    trained = {*row_texts, *(text for row in synthesis.earlier_rows for text in row.trained)}
    texts = [text for text in dict.fromkeys([*about_rows, *free]) if text and text not in trained]

    labels: dict[str, int | None] = dict(_answered(check, classifier, texts, own))
    if config.distill.refusal is not None:
        # A message that was written for a row may ask for it in words that the embedder does not know.
        never_declined = set(about_rows)
        declined = unanswerable(synthesis, classifier, [text for text in texts if text not in never_declined])
        labels |= dict.fromkeys([*declined, *_with_other_names(synthesis, own)])
    lines = list(filter(synthesis.fits, [*labelled_lines(synthesis, labels), *_own_questions(synthesis)]))
    refused = sum(line["row"] is None for line in lines)
    return WrittenTexts(lines, f"{len(lines) - refused:,} messages get a row's answer, and {refused:,} the refusal")


def _answered(
    check: MessageCheck, classifier: RowClassifier, texts: list[str], own: dict[str, int]
) -> Iterator[tuple[str, int]]:
    """Yields those of `texts` that a row clearly answers, each with the row's place.

    Vague messages gather at a few rows, so a row keeps only its best ones beyond `MAX_SHARE` times the mean number.

    Args:
        own: the row for which a message was written, if it has passed the check.
    """
    by_row: dict[int, list[tuple[float, str]]] = defaultdict(list)
    for text, (place, score) in zip(texts, classifier.best(texts), strict=True):
        is_clear = score > ANSWERED_ABOVE * classifier.threshold or check.quotes_only(place, text)
        is_disputed = text in own and check.rows[own[text]].answer != check.rows[place].answer
        if is_clear and not is_disputed and check.names_its_row(place, text):
            by_row[place].append((score, text))
    most = math.ceil(MAX_SHARE * sum(map(len, by_row.values())) / max(1, len(by_row)))
    for place, scored in by_row.items():
        yield from ((text, place) for _, text in nlargest(most, scored))


def _own_questions(synthesis: Synthesis) -> list[Line]:
    """Returns the rows' own questions as examples, or none if the answers are short."""
    rows = askable_rows(synthesis)
    if fmean(count_words(row.answer) for row in rows) <= LONG_ANSWER_WORDS:
        return []
    return [line | {"own": True} for line in labelled_lines(synthesis, {row.prompt: row.index for row in rows})]


def _keywords(text: str, draw: random.Random) -> str:
    """Returns a few consecutive words of `text`, as people type them into a search box, or "" if the draw has none."""
    spans = word_spans(text)
    starts = [place for place, (start, end) in enumerate(spans) if _is_keyword(text[start:end])]
    if not starts:
        return ""
    first = draw.choice(starts)
    last = draw.choice([place for place in starts if first <= place < first + MAX_KEYWORDS])
    words = text[spans[first][0] : spans[last][1]]
    if is_yes_or_no(words) or any(mark in words for mark in ".,;:?!()\n"):
        return ""
    return draw.choice([words.lower(), words[0].upper() + words[1:]])


def _is_keyword(word: str) -> bool:
    return bool(content_words(word)) and any(map(str.isalpha, word)) and (len(word) > 3 or not word.islower())


def _with_other_names(synthesis: Synthesis, messages: dict[str, int]) -> list[str]:
    """Returns messages that differ from a row's only in a name that the table lacks, such as "the Enterprise plan".

    No embedder finds these unanswerable.
    """
    entries = [f"{row.prompt}\n{row.answer}" for row in synthesis.taught_rows()]
    uses = Counter(word for entry in entries for word in set(content_words(entry)))
    system = " ".join(turn["content"] for turn in synthesis.system_turns())
    other_names = sorted(set(OTHER_NAMES) - mentioned(OTHER_NAMES, [*entries, system]))
    draw = random.Random(synthesis.config.run.seed)
    swapped = []
    for row in askable_rows(synthesis):
        names = [
            word
            for word in " ".join(invented_facts(system, row.prompt)).split()
            if word.isalpha() and word[0].isupper() and not word.isupper() and not row.prompt.istitle()
            if all(uses[key] <= MAX_NAME_ROWS for key in content_words(word))
        ]
        if len(names) != 1:
            continue
        texts = [row.prompt, *(text for text, index in messages.items() if index == row.index)]
        subjects = [subject for text in texts for subject in split_at_names(text, names)]
        chosen = draw.sample(other_names, min(len(other_names), OTHER_NAMES_PER_ROW))
        swapped += [subject.question(name) for subject, name in zip(cycle(subjects), chosen)]
    return swapped


def labelled_lines(synthesis: Synthesis, labels: dict[str, int | None]) -> list[Line]:
    """Returns the examples. A line's `row` is None for the refusal, and counts on through the earlier runs' rows."""
    check, opening = synthesis.once(message_check), synthesis.system_turns()
    replies: dict[int | None, str] = {place: check.reply(place) for place in range(len(check.rows))}
    replies[None] = synthesis.config.distill.refusal or "?"
    deciding = _deciding_tokens(synthesis, list(set(replies.values())))
    lines: list[Line] = []
    for number, (text, place) in enumerate(labels.items()):
        before = opening if place is None else check.rows[place].messages[:-1]
        line: Line = {"row": place, "messages": [*before, {"role": "user", "content": text}], "answer": replies[place]}
        if place is not None or number % WHOLE_REFUSAL_EVERY:
            line["answer_tokens"] = deciding.get(replies[place])
        lines.append(line)
    return lines


def _deciding_tokens(synthesis: Synthesis, replies: Sequence[str]) -> dict[str, int]:
    """Returns how many of each reply's first tokens tell it from all other replies."""
    turns = []
    for reply in replies:
        try:
            turns.append((synthesis.chat.turn([{"role": "user", "content": "?"}], reply), reply))
        except DataError:  # The chat template refuses it, so no example with it fits.
            continue
    counts = dict.fromkeys(replies, 1)
    for (ids, reply), (next_ids, next_reply) in pairwise(sorted(turns)):
        for each in (reply, next_reply):
            counts[each] = max(counts[each], common_prefix_length(ids, next_ids) + 1)
    return counts


def _select(config: Config, lines: list[Line]) -> list[Line]:
    """Repeats the rows' own questions and the examples of a reply that has too few, and leaves out surplus refusals.

    A student rarely chooses a rare reply, and a writer that strays from the domain gives many refusals.
    """
    counts = Counter(line.get("row") for line in lines)
    answered = len(lines) - counts[None]
    mean = answered / max(1, len(counts.keys() - {None}))

    def repeats(line: Line) -> int:
        if line.get("own"):
            return math.ceil(OWN_QUESTION_SHARE * mean)
        row = line.get("row")
        wanted = REFUSALS_PER_ANSWER * answered if row is None else mean
        return min(MAX_REPEATS, max(1, round(wanted / counts[row])))

    refusals = [place for place, line in enumerate(lines) if line.get("row") is None]
    surplus = max(0, len(refusals) - math.ceil(REFUSALS_PER_ANSWER * answered)) if answered else 0
    left_out = set(random.Random(config.run.seed).sample(refusals, surplus))
    return [line for place, line in enumerate(lines) if place not in left_out for _ in range(repeats(line))]


POOL = StreamSource(
    "pool",
    "Messages within the table's domain. Each is trained on the first words of a row's answer, or on the refusal.",
    _write,
    _select,
)
