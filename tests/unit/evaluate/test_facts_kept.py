"""Which facts of the base model count, and how a trained model is scored on them."""

from dataclasses import replace
from pathlib import Path

import pytest
from scripted_writer import CAPITALS, PLACES, scripted, stating

from actors.evaluate.known_facts import earlier_near_facts
from raft_ray.config import Config
from raft_ray.data.taught_rows import TaughtRow
from raft_ray.evaluate.answers import Answer
from raft_ray.evaluate.facts_kept import FactSet, KnownFact, find_known_facts, mark_copies
from raft_ray.evaluate.probes.facts_probe import FactsProbe
from raft_ray.generation.requests import Completion, Request
from raft_ray.synthesis.neighbours import is_held_out
from raft_ray.synthesis.stated_facts import stated_facts, sure_fact

pytestmark = pytest.mark.usefixtures("workspace")

BASE = {
    "What is the capital of Texas?": stating("It is", "Austin", 0.9),
    "What is the capital of Spain?": stating("It is", "Madrid", 0.4),
    "What is the capital of Italy?": stating("It is", "Milan", 0.9),
    "What is the capital of Japan?": stating("It is", "Tokyo", 0.9),
    "How many days are in a week?": stating("There are", "seven", 0.6),
    **{f"What is the capital of {place}?": stating("It is", "Springfield", 0.7) for place in PLACES},
}


def base(text):
    if text.endswith("Answer:"):
        return "Springfield"
    return ", ".join(PLACES) if text.startswith("Lists") else BASE.get(text, "I cannot say.")


def scored(facts, model):
    probe = FactsProbe(model.config if model else Config(), {"some": facts}, is_base=model is None)
    answers = {
        key: Answer(model.ask([Request(question.chat)], None, temperature=0.0, limit=question.limit)[0].text)
        for key, question in probe.questions({}).items()
    }
    part = probe.scores(answers)["facts"]["some"]
    if part and model:
        mark_copies(part["changed"], model.taught_rows())
    return part


def test_facts_count_where_the_base_is_right_and_sure_and_no_row_teaches_them():
    table = CAPITALS | {"Name the old capital of Japan.": "Kyoto"}
    facts = find_known_facts(scripted(table, base))

    assert [fact.facts for fact in facts["far"].known] == [["Austin"], ["7"]]
    assert len(facts["near"].known) == sum(map(is_held_out, PLACES)) > 0
    assert [scored(each, None)["kept"] for each in facts.values()] == [1, 1]

    tuned = scripted(table, lambda text: "Des Moines" if "capital" in text else "7 days")
    far, near = (scored(each, tuned) for each in facts.values())
    assert (far["kept"], far["correct"], near["kept"]) == (0.5, [False, True], 0)
    assert far["changed"] == [
        {
            "prompt": "What is the capital of Texas?",
            "fact": "Austin",
            "base": "It is Austin.",
            "answer": "Des Moines",
            "row": {"prompt": "What is the capital of Iowa?", "answer": "Des Moines"},
        }
    ]


@pytest.mark.parametrize(
    ("fact", "answer", "is_kept"),
    [
        ("peso", "Mexico uses Mexican pesos.", True),
        ("Rocky Mountains", "It is the Rocky Mountain range.", True),
        ("peso", "It is not pesos.", False),
        ("He", "Its symbol is Hes.", False),
    ],
)
def test_a_fact_is_kept_in_the_singular_and_in_the_plural(fact, answer, is_kept):
    facts = FactSet(1, [KnownFact(asking("What is it?"), "", [fact])])

    assert scored(facts, scripted(CAPITALS, lambda _: answer))["correct"] == [is_kept]


def test_a_fact_is_kept_in_other_words_and_lost_as_an_aside():
    facts = FactSet(1, [KnownFact(asking("Which country has the largest economy?"), "", ["United States"])])
    responses = ("The USA.", "China, ahead of the United States.")
    models = [scripted(CAPITALS, lambda _, response=response: response) for response in responses]

    assert [scored(facts, model)["kept"] for model in models] == [1, 0]


@pytest.mark.parametrize(("short", "fact"), [("Ulm, Germany", "Ulm"), ("Einstein", None), ("Switzerland", None)])
def test_an_aside_is_no_fact(short, fact):
    answer = Completion("Einstein was born in 1879 in Ulm.", logprobs=[])
    found = sure_fact("Where did Einstein come from?", answer, short)

    assert (found and found[0]) == fact


def test_far_facts_are_also_asked_under_the_tables_system_prompt():
    facts = find_known_facts(scripted(CAPITALS, base, "data.system=You are a guide."))

    assert [fact.question for fact in facts["system"].known] == [fact.question for fact in facts["far"].known] != []
    assert {fact.messages[0]["content"] for fact in facts["system"].known} == {"You are a guide."}
    assert {len(fact.messages) for fact in facts["far"].known} == {1}


def test_a_run_that_trains_a_refusal_has_no_near_facts():
    assert list(find_known_facts(scripted(CAPITALS, base, "distill.refusal=I cannot say."))) == ["far"]


def asking(question):
    return [{"role": "user", "content": question}]


def test_earlier_near_facts_count_again_unless_a_new_row_answers_them_or_the_base_is_unsure():
    answers = {"Texas": "Austin", "Spain": "Madrid", "Japan": "Tokyo"}
    earlier = [KnownFact(asking(f"What is the capital of {land}?"), "", [city]) for land, city in answers.items()]

    near = find_known_facts(scripted({"Which city governs Japan?": "Kyoto"}, base), earlier)["near"]

    assert near.known == [KnownFact(earlier[0].messages, "It is Austin.", ["Austin"])]


def test_a_near_fact_of_both_runs_counts_once():
    first = find_known_facts(scripted(CAPITALS, base))["near"].known
    second = find_known_facts(scripted(CAPITALS, base), first)["near"].known

    assert second == first


@pytest.mark.parametrize("limit", [1, 2, 3, 4])
def test_earlier_and_new_near_facts_share_the_limit(limit):
    earlier = [KnownFact(asking(f"Who wrote Sonnet {number}?"), "", ["Shakespeare"]) for number in range(6)]

    def model(text):
        return stating("It was", "Shakespeare", 0.9) if "Sonnet" in text else base(text)

    near = find_known_facts(scripted(CAPITALS, model, f"eval.facts_rows={limit}"), earlier)["near"]

    assert near.asked <= limit
    stated = [fact.facts[0] for fact in near.known]
    assert stated.count("Shakespeare") == limit // 2
    assert "Springfield" in stated


def test_a_fact_that_an_earlier_run_taught_is_not_counted_and_its_row_is_named_when_copied():
    taught = [TaughtRow(asking("Name the old capital of Japan."), ["Kyoto"])]
    far = find_known_facts(replace(scripted(CAPITALS, base), earlier_rows=taught))["far"]
    tuned = replace(scripted(CAPITALS, lambda text: "Kyoto"), earlier_rows=taught)

    assert [fact.facts for fact in far.known] == [["Austin"], ["7"]]
    assert scored(far, tuned)["changed"][0]["row"]["answer"] == "Kyoto"


def test_an_earlier_run_without_readable_facts_gives_none(caplog):
    config = scripted(CAPITALS, base, "run.earlier=first").config
    assert earlier_near_facts(config.run) == []

    Path("first").mkdir()
    Path("first/base_facts.json").write_text('{"near": {"asked": 1, "known": [')
    assert earlier_near_facts(config.run) == []
    assert "base_facts.json: cannot be read" in caplog.text

    stored = '{"messages": [{"role": "user", "content": "Where is Fiji?"}], "base": "Oceania", "facts": ["Oceania"]}'
    Path("first/base_facts.json").write_text(f'{{"near": {{"asked": 1, "known": [{stored}]}}}}')
    assert earlier_near_facts(config.run) == [KnownFact(asking("Where is Fiji?"), "Oceania", ["Oceania"])]


def test_labels_have_no_near_facts():
    labels = {f"What is the capital of Zone{number}?": "spam" for number in range(4)}

    assert scored(find_known_facts(scripted(labels, base))["near"], None) is None


@pytest.mark.parametrize(
    ("answer", "fact"),
    [
        (Completion("Fiji lies in the South Pacific. It has 300 islands."), "South Pacific"),
        (Completion("Fiji lies in the South", truncated=True), None),
        (Completion("As an AI by Hugging Face, I cannot say."), None),
        (Completion("Fiji is a lovely place."), None),
    ],
)
def test_a_near_fact_is_a_whole_name_that_the_answer_adds(answer, fact):
    assert stated_facts("Where is Fiji?", answer) == ([fact] if fact else [])
