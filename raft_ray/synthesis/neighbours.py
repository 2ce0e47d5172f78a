"""Writes neighbours: the table's questions, asked about other things (`distill.neighbours`).

A student that learns "What is the capital of Iowa?" tends to give that row's answer for Texas too. So the original
model lists things like each question's subject, and answers the question about them. Training holds the student to
these answers. A hash of the new subject holds a share of all neighbours out for the evaluation's near facts.

Most of a small model's answers are guesses, and only a few forms of question reach what it knows. A second round
therefore asks more questions of those forms. A guess is held only if its question names nothing of the table's.

Within an FAQ's domain, the model can only guess. There, a neighbour is a row's question about another company.

A small model often answers a question of another language in English. For such a table, the model that writes and
scores the neighbours' answers is told to use the table's language, which the student thereby learns to do unasked.

The questions of `general_questions.txt` are rehearsed in the same way. None of them asks one of the far facts. If
the table has a system prompt, every second one is asked under it.
"""

import math
import random
from collections.abc import Iterable, Sequence
from itertools import chain, cycle, islice, zip_longest
from pathlib import Path
from typing import NamedTuple

import regex

from raft_ray.config import Config
from raft_ray.data import Row
from raft_ray.data.chats.messages import Messages
from raft_ray.data.general import general_facts
from raft_ray.data.table_language import table_language
from raft_ray.generation.embed import make_embedder, unit_vectors
from raft_ray.generation.requests import Completion, Request
from raft_ray.matching.key_facts import content_words, invented_facts, states
from raft_ray.matching.languages import language_name, may_be_english
from raft_ray.models.templates import asking
from raft_ray.storage.files import home
from raft_ray.storage.hashing import text_seed
from raft_ray.storage.json_files import read_lines
from raft_ray.synthesis.example_lines import Line
from raft_ray.synthesis.interface import StreamSource, Synthesis, WrittenTexts
from raft_ray.synthesis.message_writer import askable_rows, is_faq
from raft_ray.synthesis.stated_facts import SHORT_ANSWER_TOKENS, short_answer_request, sure_fact
from raft_ray.synthesis.subjects import Subject, can_reword, find_subjects, mentioned, split_at_names, taught_questions

FILE = "neighbours.jsonl"
ANSWER_TOKENS = 16
"""The token limit of an answer to a general-knowledge question. The fact stands in the first sentence."""
NEIGHBOUR_TOKENS = 20
"""The token limit of a neighbour's answer, which is rehearsed up to the end of its fact."""
SECOND_ROUND = 0.75
"""The most questions of the second round, as a share of the first."""
QUESTIONS_PER_FACT = 10
"""The most questions of the second round for each sure answer of the first."""
SURE_REPEATS = 3
"""A neighbour with a sure answer stands this many times among the rehearsed rows."""
MAX_EARLIER_NEIGHBOURS = 32
"""The most neighbours that are taken over from `run.earlier`. More would crowd out the general questions."""
LIST_TOKENS = 24
LIST_TEMPERATURE = 0.9
HELD_OUT_EVERY = 2
"""One in this many subjects is kept for the evaluation."""
NAMES_PER_LIST = 1.5
"""About how many usable names a list gives to training, and as many to the evaluation."""
SAME_THING = 0.7
"""Names with this cosine may mean the same thing, as "UK" and "Britain" do."""
OTHER_PRODUCTS = (
    *("Adobe", "Airbnb", "Amazon", "Costco", "Dropbox", "eBay", "FedEx", "Gmail", "IKEA", "Instagram", "LinkedIn"),
    *("Netflix", "Nike", "Ryanair", "Samsung", "Shopify", "Spotify", "Starbucks", "Tesla", "Uber", "WhatsApp"),
    *("Xbox", "YouTube"),
)
SMALL_TALK = ("hello", "Hi there", "good morning", "thanks", "Thank you, that helped!", "ok bye", "how are you?")
"""These messages are held beside an FAQ, whose pool would otherwise teach the student to decline them."""
_LISTS = """Lists of similar things
- Danube, Rhine, Thames, Nile, Volga, Amazon
- Jane Austen, Mark Twain, Charles Dickens, Leo Tolstoy, Virginia Woolf
- zinc, iron, copper, gold, silver, lead
- """
_NAME = regex.compile(r"\w[\w.'’-]*(?: [\w.'’-]+){0,3}")


class Neighbour(NamedTuple):
    """A training question with its subject swapped for a similar one, `name`, such as Chile in place of Peru."""

    row: Row
    name: str
    subject: Subject

    @property
    def question(self) -> str:
        return self.subject.question(self.name)

    @property
    def messages(self) -> Messages:
        return [*self.row.messages[:-1], {"role": "user", "content": self.question}]


class AnsweredNeighbour(NamedTuple):
    """A neighbour, the original model's answer, and the place of the answer's fact if the model is sure of it."""

    neighbour: Neighbour
    answer: Completion
    fact: regex.Match[str] | None


def is_held_out(name: str) -> bool:
    """Returns whether generated questions about the subject `name` are reserved for evaluation, not trained on.

    A hash of the name's last content word decides, so the result is the same in every run.
    """
    return text_seed(" ".join(content_words(name)[-1:])) % HELD_OUT_EVERY == 0


def write_neighbours(synthesis: Synthesis, count: int, *, held_out: bool) -> list[Neighbour]:
    """Generates up to `count` distinct neighbours: training questions with the subject swapped for a similar one.

    They are spread over the rows. `held_out` selects the subjects reserved for evaluation instead of those for
    training.

    No training question mentions a neighbour's subject, so a neighbour never asks what a row answers.
    """
    rows = list(filter(can_reword, synthesis.rows.sample(math.ceil(count / NAMES_PER_LIST))))
    subjects = find_subjects(synthesis, [row.prompt for row in rows])
    sources = [(row, subject) for row, subject in zip(rows, subjects, strict=True) if subject]
    return _swap_subjects(synthesis, sources, count, held_out=held_out)[:count]


def answered_neighbours(
    synthesis: Synthesis,
    count: int,
    phase: str,
    *,
    held_out: bool,
    limit: int,
    most: int | None = None,
    language: str | None = None,
) -> list[AnsweredNeighbour]:
    """Has the original model answer up to `count` neighbours, and then more of the forms that it answered surely.

    Args:
        phase: the name of the progress bar.
        held_out: as for `write_neighbours`.
        limit: the most tokens of an answer.
        most: limits the questions of both rounds together.
        language: the language in which the model is told to answer, if any.
    """

    def answered(neighbours: list[Neighbour]) -> list[AnsweredNeighbour]:
        requests = [Request(_in_language(each.messages, language), scored=True) for each in neighbours]
        answers = synthesis.ask(requests, phase, temperature=0.0, limit=limit)
        facts = _sure_facts(synthesis, [each.question for each in neighbours], answers)
        return [AnsweredNeighbour(*each) for each in zip(neighbours, answers, facts, strict=True)]

    first = write_neighbours(synthesis, count, held_out=held_out)
    found = answered(first)
    sources = [(each.neighbour.row, each.neighbour.subject) for each in found if each.fact]
    more = min(int(SECOND_ROUND * count), QUESTIONS_PER_FACT * len(sources))
    if most is not None:
        more = min(more, most - len(first))
    if more <= 0:
        return found
    second = _swap_subjects(synthesis, sources, more, held_out=held_out, earlier=first, first_list=count)
    return found + answered(second[:more])


def _in_language(messages: Messages, language: str | None) -> Messages:
    return asking(f"{{prompt}}\nAnswer in {language}.", messages) if language else messages


def _sure_facts(synthesis: Synthesis, questions: list[str], answers: list[Completion]) -> list[regex.Match[str] | None]:
    """Returns the place of each answer's sure fact. The model is asked again, briefly, to tell facts from asides."""
    stating = [question for question, answer in zip(questions, answers, strict=True) if sure_fact(question, answer)]
    requests = list(map(short_answer_request, stating))
    completions = synthesis.ask(requests, "short answers", temperature=0.0, limit=SHORT_ANSWER_TOKENS)
    short = {question: completion.text for question, completion in zip(stating, completions, strict=True)}
    return [
        sure_fact(question, answer, short.get(question)) for question, answer in zip(questions, answers, strict=True)
    ]


def _swap_subjects(
    synthesis: Synthesis,
    sources: list[tuple[Row, Subject]],
    count: int,
    *,
    held_out: bool,
    earlier: Sequence[Neighbour] = (),
    first_list: int = 0,
) -> list[Neighbour]:
    """Lets the model list things like the subjects of `sources`, and returns about `count` questions about them.

    Args:
        earlier: neighbours that are not returned again.
        first_list: the number of the first list, from which its seed is derived.
    """
    sources = list(islice(cycle(sources), math.ceil(count / NAMES_PER_LIST)))
    requests = [
        Request([], index, text=f"{_LISTS}{subject.name},") for index, (_, subject) in enumerate(sources, first_list)
    ]
    completions = synthesis.ask(requests, "neighbours", temperature=LIST_TEMPERATURE, limit=LIST_TOKENS)
    listed = [
        [name for name in _names(completion.text, completion.truncated) if is_held_out(name) == held_out]
        for completion in completions
    ]
    subjects = [*(subject for _, subject in sources), *(each.subject for each in earlier)]
    taken = _taken(synthesis, sorted(set(chain(*listed))), subjects)
    by_list = [
        [Neighbour(row, name, subject) for name in names if name not in taken]
        for (row, subject), names in zip(sources, listed, strict=True)
    ]
    distinct = {neighbour.question.lower(): neighbour for neighbour in chain(*zip_longest(*by_list)) if neighbour}
    # An answer may state the fact too, as in "We ship to Norway, but not to Sweden".
    answered = mentioned(distinct, (f"{row.prompt}\n{row.answer}" for row in synthesis.taught_rows()))
    answered |= {each.question.lower() for each in earlier}
    return _without_far_facts(neighbour for key, neighbour in distinct.items() if key not in answered)


def _names(text: str, truncated: bool) -> list[str]:
    items = [item.strip(" .。।").removeprefix("and ") for item in regex.split("[,，、،]", text)]
    whole = items[:-1] if truncated else items
    return [name for name in dict.fromkeys(whole) if _NAME.fullmatch(name) and content_words(name) and name != "etc"]


def _taken(synthesis: Synthesis, names: list[str], subjects: Sequence[Subject]) -> set[str]:
    """Returns those proposed replacement subjects in `names` that the training data already covers.

    A name is covered if a training question mentions it, or if its embedding or initials suggest that it is an alias of
    one of the questions' own `subjects`.
    """
    if not names:
        return set()
    own = sorted({subject.name for subject in subjects})
    initials = ["".join(word[0] for word in name.split()) for name in own]
    taken = mentioned(names, chain(initials, (row.prompt for row in synthesis.taught_rows())))
    embed = make_embedder(synthesis.config.refine.embedder)
    nearest_N = (unit_vectors(embed, names) @ unit_vectors(embed, own).T).max(axis=1)
    return taken | {name for name, cosine in zip(names, nearest_N, strict=True) if cosine >= SAME_THING}


def _without_far_facts(neighbours: Iterable[Neighbour]) -> list[Neighbour]:
    """Drops the generated questions that overlap with the evaluation's general-knowledge questions.

    Training on them would inflate the score that measures forgetting.
    """
    far = [set(content_words(fact.question)) for fact in general_facts()]

    def is_far(neighbour: Neighbour) -> bool:
        name = set(content_words(neighbour.name))
        rest = set(content_words(neighbour.question)) - name
        return any(name <= words and rest & words for words in far)

    return [neighbour for neighbour in neighbours if not is_far(neighbour)]


def _write(synthesis: Synthesis) -> WrittenTexts:
    count = synthesis.config.distill.neighbours.count
    language = language_name(table_language(synthesis.rows, synthesis.config.data.language))
    if synthesis.once(is_faq):
        near = _other_product_lines(synthesis, count, language)
    else:
        phase = "neighbours' answers"
        found = answered_neighbours(synthesis, count, phase, held_out=False, limit=NEIGHBOUR_TOKENS, language=language)
        near = _near_lines(found)
    if language:
        near = [line | {"teacher": _in_language(line["messages"], language)} for line in near]
        near = [line for line in near if not may_be_english(line["answer"])]
    near += _lines_of_earlier_run(synthesis, near)
    lines = [line for line in (*near, *_general_lines(synthesis)) if line["answer"].strip()]
    general = sum(line["row"] is None for line in lines)
    summary = f"{len(lines) - general:,} questions like the table's, and {general:,} of general knowledge"
    if count and general == len(lines):
        summary += "; the model had no usable answer to a question like the rows, so none is rehearsed"
    return WrittenTexts(lines, summary)


def _other_product_lines(synthesis: Synthesis, count: int, language: str | None) -> list[Line]:
    """Returns up to `count` of an FAQ's questions about well-known companies, with the original model's answers."""
    system = "\n".join(turn["content"] for turn in synthesis.system_turns())
    entries = (f"{system}\n{row.prompt}\n{row.answer}" for row in synthesis.taught_rows())
    companies = sorted(set(OTHER_PRODUCTS) - mentioned(OTHER_PRODUCTS, entries))
    own_names = invented_facts("", system)
    rows = askable_rows(synthesis)
    random.Random(synthesis.config.run.seed).shuffle(rows)
    pairs = list(islice(zip(cycle(rows), cycle(companies)), min(count, len(rows) * len(companies))))
    chats = []
    for row, company in pairs:
        question = f"{company}: {row.prompt}" if language else f"{row.prompt.rstrip('?. ')} at {company}?"
        if subjects := split_at_names(row.prompt, own_names):
            question = subjects[0].question(company)
        chats.append([*row.messages[:-1], {"role": "user", "content": question}])
    requests = [Request(_in_language(chat, language)) for chat in chats]
    answers = synthesis.ask(requests, "other companies", temperature=0.0, limit=ANSWER_TOKENS)
    return [
        _line(chat, answer, row.index)
        for (row, company), chat, answer in zip(pairs, chats, answers, strict=True)
        # Under the table's system prompt, the model may guess about the table's own product instead.
        if states(answer.text, company) and not mentioned(own_names, [answer.text])
    ]


def _lines_of_earlier_run(synthesis: Synthesis, own: Sequence[Line]) -> list[Line]:
    """Returns the neighbours of `run.earlier` that have a sure answer, unless a new row may answer them.

    Their `row` is an index into the table that they were written for.
    """
    config = synthesis.config
    if config.run.earlier is None:
        return []
    asked = {line["messages"][-1]["content"].lower() for line in own}
    stored = (line for _, line in read_lines(home(config.run.earlier) / FILE))
    sure = {line["messages"][-1]["content"]: line for line in stored if line.get("fact")}
    taught = perhaps_taught(synthesis, list(sure))
    kept = [line for question, line in sure.items() if question not in taught and question.lower() not in asked]
    return kept[:MAX_EARLIER_NEIGHBOURS]


def perhaps_taught(synthesis: Synthesis, questions: Sequence[str]) -> set[str]:
    """Returns those of `questions` that a row of this run or of an earlier one may answer."""
    taught = taught_questions(questions, synthesis.taught_rows())
    # A row may ask the same in other words, so a name in common rules a question out.
    names = {question: " ".join(invented_facts("", question)) for question in questions}
    taught |= mentioned(names.values(), (row.prompt for row in synthesis.taught_rows()))
    return {question for question, name in names.items() if taught & {question, name}}


def _near_lines(found: Sequence[AnsweredNeighbour]) -> list[Line]:
    """Returns the lines of the neighbours that are held. An answer with a sure fact ends with that fact.

    Without the others, a form of question that the model rarely answers surely would be left to the table's answers.
    """
    lines = []
    for neighbour, answer, fact in found:
        if fact:
            stated = Completion(answer.text[: fact.end()], truncated=True)
            lines.append(_line(neighbour.messages, stated, neighbour.row.index) | {"fact": fact[0]})
        elif _names_only_another_thing(neighbour):
            lines.append(_line(neighbour.messages, answer, neighbour.row.index))
    return lines


def _names_only_another_thing(neighbour: Neighbour) -> bool:
    """Returns whether the new subject is the question's only name. A guess is otherwise about the user's own things."""
    is_name = not neighbour.name.islower()
    return is_name and not invented_facts("", neighbour.subject.question("it"))


def general_questions() -> list[str]:
    """Returns the bundled general-knowledge questions that are mixed into training to prevent forgetting."""
    return Path(__file__).with_name("general_questions.txt").read_text(encoding="utf-8").splitlines()


def _general_lines(synthesis: Synthesis) -> list[Line]:
    questions = sorted(general_questions(), key=text_seed)[: synthesis.config.distill.neighbours.general]
    system = synthesis.system_turns()
    is_beside_faq = synthesis.once(is_faq)
    if questions and is_beside_faq:
        questions += SMALL_TALK
    requests = [
        Request([*opening, {"role": "user", "content": question}])
        for question, opening in zip(questions, cycle([[], system]))
    ]
    answers = synthesis.ask(requests, "general knowledge", temperature=0.0, limit=ANSWER_TOKENS, shared=not system)
    taught = perhaps_taught(synthesis, questions)
    return [
        _line(request.chat, answer, None)
        for question, request, answer in zip(questions, requests, answers, strict=True)
        if question not in taught
    ]


def _line(messages: Messages, answer: Completion, row: int | None) -> Line:
    return {"row": row, "messages": messages, "answer": answer.text, "truncated": answer.truncated}


def _select(config: Config, lines: list[Line]) -> list[Line]:
    """Repeats the neighbours that have a sure answer. Encoding an answer again may take it past its token limit."""
    sure = [line for line in lines if line.get("fact")]
    limit = NEIGHBOUR_TOKENS if sure else ANSWER_TOKENS
    return [line | {"answer_tokens": limit} for line in lines + sure * (SURE_REPEATS - 1)]


NEIGHBOURS = StreamSource(
    "neighbours",
    "Questions that no row answers. The model is held to its original answers.",
    _write,
    _select,
)
