"""Names and describes the scores that give partial credit to a text. `raft_ray.evaluate.text_scores` computes them."""

from enum import StrEnum


class TextScore(StrEnum):
    """A measure of how close a response is to a reference answer, from 0 to 1."""

    chrf = "chrf"
    rouge_l = "rouge_l"
    token_f1 = "token_f1"
    set_f1 = "set_f1"
    entailed = "entailed"

    @property
    def label(self) -> str:
        """The score's title in a report."""
        return _DESCRIPTIONS[self][0]

    @property
    def explanation(self) -> str:
        """One sentence that tells the reader of a report what the score measures."""
        return _DESCRIPTIONS[self][1]


_DESCRIPTIONS = {
    TextScore.chrf: (
        "chrF",
        "chrF measures the character sequences that a response shares with the reference, so another valid wording "
        "earns partial credit.",
    ),
    TextScore.rouge_l: (
        "ROUGE-L",
        "ROUGE-L measures the longest sequence of words that a response and the reference have in the same order.",
    ),
    TextScore.token_f1: (
        "Token F1",
        "Token F1 measures the words that a response shares with the reference, and falls with each missing or "
        "extra word.",
    ),
    TextScore.set_f1: (
        "Set F1",
        "Set F1 compares the listed items in any order, and falls with each missing or extra item.",
    ),
    TextScore.entailed: (
        "Statements entailed",
        "This is the share of the reference's statements that follow from the response, as judged by a natural "
        "language inference model.",
    ),
}
