"""Finds the signs that rows are examples of a skill, and so have answers that follow from their prompts.

A sign is a clause that tells the user the reason. The signs decide what a table teaches (`raft_ray.auto.teaching`), and
which rows of a skill's table may be held out.
"""

import re
from collections import Counter
from collections.abc import Sequence
from statistics import fmean, median

from raft_ray.data.answer_kinds import AnswerKind, answer_kind
from raft_ray.data.chats.tools import has_tools
from raft_ray.data.rows import Row
from raft_ray.matching.languages import language_of, likelihoods
from raft_ray.matching.normalise import count_words, words
from raft_ray.matching.options import offered
from raft_ray.matching.sentences import closing_mark, split_sentences

SIGN_ROWS = 200
"""The number of rows that are searched for signs of a skill."""
MANY_ROWS = 0.3
"""The share of rows from which a sign counts that tables of knowledge hardly ever show, such as a passage."""
MOST_ROWS = 0.6
"""The share of rows from which any other sign counts."""
PASSAGE_WORDS = 40
"""A longer question carries its own input."""
NAME_WORDS = 4
"""The most words of a name or a term."""
COPIED_SHARE = 0.75
"""An answer is drawn from its prompt if the prompt has this share of its words."""
MIN_MESSAGES = 50
"""A smaller table of statements and replies is taken for a list of known problems and their fixes."""
SOME_ROWS = 0.1
"""In a table that teaches a skill, a sign that a smaller share of the rows shows is taken for chance."""
LANGUAGE_ROWS = 40
TITLE_WORDS = 10

ASKS = re.compile(
    r"(?i)[?？؟]\W*$|か。?$|^\W*(?:wh(?:at|ich|o|om|ose|en|ere|y)|how|is|are|do|does|did|can"
    r"|tell me|name|define|describe|explain|list|state|give)\b"
)
_TASK = re.compile(
    r"(?i)^\W*(?:please |(?:can|could) you )?(?:translate|summari[sz]e|(?:re)?write|rephrase|paraphrase|classify"
    r"|categori[sz]e|extract|simplify|compose|draft|suggest|brainstorm|calculate|compute|come up"
    r"|give (?:me )?(?:an?|some|two|three|five|\d+)"
    r"|(?P<also_in_titles>convert|correct|fix|edit|generate|create|design|solve|sort|reverse|make))\b"
)
_LEAD_IN = re.compile(r"[^\n]+?(?::\s|：|\n)\s*")
_NUMBER = re.compile(r"\d+(?:[.,]\d+)*")
_ARITHMETIC = re.compile(r"\d(?: ?[+*×÷=^] ?| (?:[-−/]|plus|minus|times|divided by) |% of )[$(]?\d")
_ASKS_AMOUNT = re.compile(r"(?i)\bhow (?:many|much|long|far|old)\b")
_ERROR_CODE = re.compile(r"(?i)\b(?:error|fault|code)\W+[a-z]*[-_]?\d")
_COURTESY = re.compile(r"(?i)\b(?:sorry|apologi[sz]e|I understand|I(?:'ll| will|'ve| have)|let me)\b")


def skill_examples(rows: Sequence[Row], recurs: Sequence[bool]) -> list[bool]:
    """Returns whether each row of a skill's table is an example of that skill, and not a fact among the examples.

    An example shows a sign of a skill, or has an answer that `recurs` in another row. If no sign is common, the table
    is a skill for a reason that single rows do not show. Then its messages are the examples, or else all of its rows.
    """
    questions = without_shared_text(rows)
    signs = [
        sign_in_prompts([row], [question]) or sign_in_answers([question], [row.answer], answer_kind(row.answer))
        for row, question in zip(rows, questions, strict=True)
    ]
    least = SOME_ROWS * len(rows)
    common = {sign for sign, count in Counter(signs).items() if sign and count >= least}
    has_labels = sum(recurs) >= least
    if common or has_labels:
        return [sign in common or (has_labels and is_label) for sign, is_label in zip(signs, recurs, strict=True)]
    messages = [is_message(question) for question in questions]
    return messages if sum(messages) >= least else [True] * len(rows)


def without_shared_text(rows: Sequence[Row]) -> list[str]:
    """Removes the lines and the lead-in, such as `Question:`, that most of the prompts have in common."""
    prompts = [row.prompt.strip() for row in rows]
    least = max(2, MOST_ROWS * len(prompts))
    uses = Counter(line for prompt in prompts for line in set(prompt.splitlines()))
    prompts = ["\n".join(line for line in prompt.splitlines() if uses[line] < least) or prompt for prompt in prompts]
    lead_ins = Counter(found[0] for prompt in prompts if (found := _LEAD_IN.match(prompt)))
    shared = next((text for text, count in lead_ins.items() if count >= least), "")
    return [prompt.removeprefix(shared).strip() for prompt in prompts]


def sign_in_prompts(rows: Sequence[Row], questions: list[str]) -> str | None:
    """Returns the sign that enough prompts show, if any. `questions` are the prompts `without_shared_text`."""
    if fmean(map(_is_conversation, rows)) >= MANY_ROWS:
        return "the rows are conversations"
    if fmean(bool(offered(row.prompt, row.answers)) for row in rows) >= MOST_ROWS:
        return "the answers are picked from given choices"
    if fmean("\n" in question or count_words(question) > PASSAGE_WORDS for question in questions) >= MANY_ROWS:
        return "the prompts carry an input or a passage"
    if fmean(_is_task(row.prompt) for row in rows) >= MANY_ROWS:
        return "the prompts are tasks to carry out"
    instructed = (row.prompt.strip() != text and _is_statement(text) for row, text in zip(rows, questions, strict=True))
    if fmean(instructed) >= MOST_ROWS:
        return "one instruction is applied to many texts"
    return None


def sign_in_answers(questions: list[str], answers: list[str], kind: AnswerKind) -> str | None:
    """Returns the sign that enough answers show beside their questions, if any."""
    if kind is AnswerKind.formal:
        return "the answers are code, formulas or worked solutions"
    if fmean(map(_is_calculated, questions, answers, strict=False)) >= MOST_ROWS:
        return "the answers are calculated from the questions"
    if fmean(map(_is_copied, questions, answers, strict=False)) >= MOST_ROWS:
        return "the answers are drawn from the prompts"
    if kind is AnswerKind.labels:
        return None
    if _is_translation(questions, answers):
        return "the answers are translations"
    if kind is AnswerKind.prose and _are_replies(questions, answers):
        return "the answers respond to messages"
    return None


def _are_replies(questions: list[str], answers: list[str]) -> bool:
    """Tells an agent's replies from a list of known problems, each of which has a fix that no other row teaches."""
    have_codes = fmean(bool(_ERROR_CODE.search(" ".join(texts))) for texts in zip(questions, answers, strict=True))
    if have_codes >= MANY_ROWS or _have_own_numbers(questions, answers):
        return False
    courteous = fmean(bool(_COURTESY.search(answer)) for answer in answers)
    has_messages = len(questions) >= MIN_MESSAGES and fmean(map(is_message, questions)) >= MOST_ROWS
    recur = 2 * len(set(answers)) <= len(answers)
    return courteous >= MOST_ROWS or (has_messages and (recur or courteous >= MANY_ROWS))


def _have_own_numbers(questions: list[str], answers: list[str]) -> bool:
    """Returns whether many answers state a number that neither their question nor another answer has."""
    added = [
        set(_NUMBER.findall(answer)) - set(_NUMBER.findall(question))
        for question, answer in zip(questions, answers, strict=True)
    ]
    uses = Counter(number for numbers in added for number in numbers)
    return fmean(any(uses[number] == 1 for number in numbers) for numbers in added) >= MANY_ROWS


def _is_task(prompt: str) -> bool:
    found = _TASK.match(prompt)
    return found is not None and not (found["also_in_titles"] and _is_title(prompt))


def _is_title(text: str) -> bool:
    """Returns whether `text` has the form of a help page's title, such as `Create an account`."""
    is_one_phrase = not closing_mark(text) and len(split_sentences(text)) == 1 and ":" not in text
    return is_one_phrase and count_words(text) <= TITLE_WORDS and not text[:1].islower()


def is_message(text: str) -> bool:
    """Returns whether `text` reads like a customer's message, and not like a question or a title."""
    return _is_statement(text) and not _is_title(text)


def _is_conversation(row: Row) -> bool:
    return has_tools(row.messages) or sum(message["role"] == "user" for message in row.messages) > 1


def _is_statement(text: str) -> bool:
    """Returns whether `text` opens with a sentence that asks for nothing. A bare name or term is no statement."""
    return count_words(text) > NAME_WORDS and not ASKS.search(next(iter(split_sentences(text)), text))


def _is_calculated(question: str, answer: str) -> bool:
    if len(_NUMBER.findall(question)) < 2 or not _NUMBER.search(answer):
        return False
    is_amount = answer_kind(answer) is not AnswerKind.prose or bool(_ASKS_AMOUNT.search(question))
    return bool(_ARITHMETIC.search(f"{question}\n{answer}")) or (is_amount and _is_statement(question))


def _is_copied(question: str, answer: str) -> bool:
    given = set(words(question.lower()))
    copied = [word in given for word in words(answer.lower())]
    # "The capital of Peru is Lima" repeats most of its question, and the one new word is the fact.
    return bool(copied) and fmean(copied) >= (1 if ASKS.search(question) else COPIED_SHARE)


def _is_translation(questions: list[str], answers: list[str]) -> bool:
    """Returns whether the answers are sentences like their prompts, but in another language. A glossary is not."""
    if median(map(count_words, questions)) < 3 or median(map(count_words, answers)) < 3:
        return False
    if fmean(answer.istitle() for answer in answers) >= MOST_ROWS:
        return False  # The answers are names.
    pairs = zip(questions, answers, strict=True)
    if fmean(bool(ASKS.search(question)) and not ASKS.search(answer) for question, answer in pairs) >= MOST_ROWS:
        return False
    source, target = ("\n".join(texts[:LANGUAGE_ROWS]) for texts in (questions, answers))
    return bool(likelihoods(source) and likelihoods(target)) and language_of(source) != language_of(target)
