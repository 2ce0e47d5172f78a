"""Raises the token limit of the domain's answers until nearly all of them end by themselves.

A base model often works a problem out at length where the gold answer is one number. Cutting its answers off would
make any training look like a gain. So `eval.domain_max_new_tokens` is only the first limit. The base answers first, and
no later model gets less room than it had.
"""

MAX_CUT_SHARE = 0.1
"""If a larger share of a model's answers is cut off, those answers are written again with a higher limit."""
GROWTH = 4
MAX_RAISES = 2
AMPLE_TOKENS = 1024
"""An answer that does not end within this many tokens, and twice the first limit, most likely repeats itself."""


def highest_limit(first: int) -> int:
    """Returns the most tokens that an answer can get if its first limit is `first`.

    Example:
        >>> highest_limit(40), highest_limit(256), highest_limit(1500)
        (640, 1024, 3000)
    """
    return int(min(GROWTH**MAX_RAISES * first, max(AMPLE_TOKENS, 2 * first)))


def next_limit(limit: int, first: int, cut: int, asked: int) -> int:
    """Returns the limit that follows `limit` once `cut` of `asked` answers are cut off, which may be `limit` itself.

    Example:
        >>> next_limit(40, 40, cut=10, asked=100), next_limit(40, 40, cut=11, asked=100)
        (40, 160)
    """
    return max(limit, min(GROWTH * limit, highest_limit(first))) if cut > MAX_CUT_SHARE * asked else limit
