"""The guards: what a text must keep and must not show, in which language it is, repetition, length."""

from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from raft_ray.config import RefineConfig, RefineGuardsConfig
from raft_ray.refine.guards import GUARDS, fired_guard, foreign_letters, in_another_language
from raft_ray.refine.judges import Case

GOLD = (
    "Gold is a chemical element with symbol Au. In its pure form it is a bright, slightly reddish yellow, dense, soft, "
    "malleable and ductile metal that reacts with few other substances and is found in nature in its own form."
)
QUESTION = "What is the chemical symbol of gold?"


TEMPLATE = "{prompt} The answer is {answer}.\nRepeat this answer as one complete sentence."


def refused(text: str, answer: str = "Au", prompt: str = QUESTION, **changes: Any) -> str | None:
    """With all guards but the one on inventions; `changes` go into their section."""
    config = RefineConfig(refuse_invented=False, guards=RefineGuardsConfig(**changes))
    return fired_guard(Case(prompt, answer, text), config)


def refused_by_all(text: str, answer: str = "Au", prompt: str = QUESTION, **more: Any) -> str | None:
    """With every guard as it is by default; `more` of the case."""
    return fired_guard(Case(prompt, answer, text, template=TEMPLATE, **more), RefineConfig())


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("The symbol of gold is Au.", None),
        (" \n", "empty"),
        ("...", "empty"),
        ("Reference answer: Au", "leak"),
        ("Au.\nQuestion: What is silver?", "leak"),
        ("Repeat this answer as one complete sentence. Au.", "leak"),
        ("The answer is a metal.", "leak"),
        ("The answer to this question is Au.", "leak"),
        # The template offers the sentence in which it says the answer.
        ('The answer is "Au".', None),
        ("The answer is Au. Repeat this answer as one complete sentence.", "leak"),
        (f"{QUESTION}\n\nIt is Au.", "echo"),
        ("Au.", "unchanged"),
        ("Au is Au is Au is Au is a metal.", "repetition"),
        ("The symbol of gold is Ag.", "key_facts"),
        ("The symbol of gold is Au since 1803.", "invented"),
        ("Химический символ золота — Ag.", "language"),
    ],
)
def test_each_guard_gives_its_reason(text: str, reason: str | None) -> None:
    assert refused_by_all(text) == reason


@pytest.mark.parametrize(
    ("one", "other", "opposite"),
    [
        ("The drug is not safe in the last weeks.", "The drug is safe in the last weeks.", True),
        ("No, the policy doesn’t cover floods.", "The policy covers floods.", True),
        ("positive", "The review is not positive.", True),
        ("It can be returned without a receipt.", "It can be returned with a receipt.", True),
        ("The drug is not safe in the last weeks.", "In the last weeks it isn't very safe.", False),
        ("Dogs are not allowed in the shop.", "Dogs are banned from the shop.", False),
        ("Floods are not covered by the policy.", "The policy does not cover floods.", False),
        ("Fire is covered, but floods are not covered.", "Floods are not covered. Fire is covered.", False),
        ("It is safe and cheap to take.", "It is not only safe to take, but also cheap.", False),
        ("card arrival", "If the card has not come yet, that is about card arrival.", False),
        ("A maior cidade no Brasil fica perto do mar.", "A maior cidade do Brasil fica perto do mar.", False),
    ],
)
def test_a_negation_is_neither_added_nor_dropped(one: str, other: str, opposite: bool) -> None:
    for case in (Case("", one, other), Case("", other, one)):
        assert GUARDS["opposite"](case, RefineConfig()) == opposite
        assert not GUARDS["opposite"](case, RefineConfig(require_key_facts=False))


def test_what_stands_in_the_row_itself_is_no_leak_and_what_the_chat_said_before_no_invention() -> None:
    assert refused_by_all("Question: why is what it asks for.", "Question: why", "What does a form ask for?") is None
    text = "The symbol of gold is Au, as Berzelius wrote."
    assert refused_by_all(text) == "invented"
    assert refused_by_all(text, context="Tell me of Berzelius.") is None


def test_where_a_row_names_short_answers_one_of_them_is_the_fact() -> None:
    gold, right = "Radium was discovered by Pierre and Marie Curie.", ("Pierre and Marie Curie", "Curie")
    assert refused_by_all("Marie Curie found radium.", gold, "Who?", right=right) is None
    assert refused_by_all("Radium was discovered in France.", gold, "Who?", right=right) == "key_facts"
    assert refused_by_all(gold, gold, "Who?", right=right) is None


@pytest.mark.parametrize(
    "text",
    [
        "Le symbole chimique de l'or est Au.",
        "El símbolo químico del oro es Au.",
        "Химический символ золота — Au.",
        "金的化学符号是Au。",
        "الرمز الكيميائي للذهب هو Au.",
        "Das ist ein Metall, dessen chemisches Symbol Au ist.",
        "O símbolo químico do ouro é Au, como todos sabem.",
    ],
)
def test_a_text_in_another_language_is_refused(text: str) -> None:
    assert refused(text) == "language"


@pytest.mark.parametrize(
    ("prompt", "answer", "text"),
    [
        (QUESTION, "Au", "The chemical symbol of gold is Au."),
        ("Was ist das chemische Zeichen von Gold?", "Au", "Das chemische Zeichen von Gold ist Au."),
        ("¿Cuál es el símbolo químico del oro?", "Au", "El símbolo químico del oro es Au."),
        ("金的化学符号是什么？", "Au", "金的化学符号是Au。"),
        ("Was ist Gold?", "It is a metal that is found in nature.", "In nature it is found as a metal."),
        (
            "Translate into French: you may ask for it at any time.",
            "Vous pouvez le demander à tout moment.",
            "Vous pouvez demander cela à tout moment.",
        ),
        ("who did natalie portman play?", "Padmé Amidala", "Padmé Amidala in Star Wars"),
        ("What is the mean?", "μ", "It is written μ = Σx / n."),
        ("水銀の記号は何ですか？", "Hg", "水銀のシンボルはHgです。"),
    ],
)
def test_a_text_in_the_language_of_question_or_answer_is_not(prompt: str, answer: str, text: str) -> None:
    assert refused(text, answer, prompt) != "language"


@given(st.text(max_size=80), st.text(max_size=80), st.text(max_size=40))
@example("\U000116d0", "", "")  # a digit of Unicode 16
@example("0A:0G:0", "0A0¼𝓐𝓦𐀀", "")  # in no language more than in another
@settings(deadline=None)
def test_no_text_is_foreign_to_itself(text: str, other: str, context: str) -> None:
    assert not in_another_language(text, other, text, least=0.05)
    assert foreign_letters(text, other, text, context) == 0.0
    assert 0.0 <= foreign_letters(text, other) <= 1.0


def test_a_few_letters_of_another_script_are_none_too_many() -> None:
    text = "Gold is Au, in Japanese 金, and it is a metal."
    assert refused(text) is None
    assert refused(text, script=0.01) == "language"


@pytest.mark.parametrize(
    "text",
    [
        "Gold is Au. It is a metal. " * 4,
        GOLD + " It is found in nature as Au." * 4,
        "Au ha" + "ha" * 20,
        "It is Auuuuuuuuuuuuuuuuuuuuu",
        "金是金属。" * 8,
    ],
)
def test_a_text_that_goes_round_in_circles_is_refused(text: str) -> None:
    assert refused(text, answer="Au 金") == "repetition"


def test_a_text_may_repeat_what_the_gold_answer_repeats() -> None:
    gold = "If it is red, stop the car at once. If it is amber, stop the car at once. If it is green, go on slowly."
    text = f"{gold} That is what you should do when you see a light."
    assert refused(text, answer=gold, prompt="What do lights say?", repetition=0.01) is None
    assert refused(text, answer="Red, amber and green are its lights", repetition=0.01) == "repetition"
    matrix = "It is the matrix 0 0 0 0 1 0 0 0 0, which changes nothing"
    assert refused(f"{matrix}.", answer=matrix, prompt="Which one changes nothing?") is None


@given(st.lists(st.sampled_from("abcdefghijklmnopqrstuvwxyz"), unique=True, min_size=4, max_size=26))
def test_a_text_without_a_word_twice_never_repeats(letters: list[str]) -> None:
    case = Case("q", "x", " ".join(letter * 3 for letter in letters))
    assert not GUARDS["repetition"](case, RefineConfig(guards=RefineGuardsConfig(repetition=0.0)))


@given(st.lists(st.sampled_from(["gold", "is", "one", "metal", "found"]), min_size=5, max_size=12), st.integers(4, 9))
def test_a_passage_said_four_times_or_more_always_repeats(words: list[str], times: int) -> None:
    assert GUARDS["repetition"](Case("q", "x", " ".join([*words] * times)), RefineConfig())


@pytest.mark.parametrize(
    "text",
    [
        "Sure! Here is the rewritten answer: the symbol is Au.",
        "Here's a version of the answer in plain words:\nThe symbol is Au.",
        "Certainly. Below is my response:\n\nIt is Au.",
        "According to the reference answer, it is Au.",
        "As an AI language model I say that it is Au.",
    ],
)
def test_a_text_that_talks_of_the_task_is_a_leak(text: str) -> None:
    assert refused(text) == "leak"


def test_words_of_leaks_that_the_row_has_or_the_config_does_not_name_are_none() -> None:
    text = "The gold answer is Au."
    assert refused(text) == "leak"
    assert refused(text, prompt="What would a gold answer to the question be?") is None
    assert refused(text, leaks=[]) is None
    assert refused("The symbol, by the way, is Au.", leaks=["by the way"]) == "leak"
    assert refused("Here is Au.") is None


def test_a_text_asks_the_question_again_only_where_the_gold_answer_does_not() -> None:
    question, gold = "What is gold?", "What is gold? Gold is a metal."
    assert refused("What is gold? It is a metal.", "a metal", question) == "echo"
    assert refused("You ask: what is gold? Gold is a metal.", gold, question) is None
    assert refused("金是什么？金是一种金属。", "金是一种金属。", "金是什么？") == "echo"


@pytest.mark.parametrize(
    ("question", "gold", "text"),
    [
        (
            "Ai viết Truyện Kiều?",
            "Tác giả của Truyện Kiều là Nguyễn Du, một nhà thơ lớn sống vào thế kỷ 18 ở Việt Nam.",
            "Nguyễn Du, nhà thơ lớn của Việt Nam ở thế kỷ 18, đã viết Truyện Kiều.",
        ),
        ("它在哪里？", "北京大学位于北京市海淀区颐和园路。", "北京大学在北京海淀区，北京的颐和园路。"),
        (
            "Wie endet er?",
            "Der Vertrag kann mit einer Frist von drei Monaten zum Ende der Laufzeit schriftlich gekündigt werden.",
            "Wenn Sie den Vertrag beenden möchten, schicken Sie uns drei Monate vor dem Ablauf einen Brief.",
        ),
        (
            "Why?",
            "Because the light is bent by the drops of water in it, you see the colours apart.",
            "That is why: drops of water bend the light, so that you see the colours apart.",
        ),
    ],
)
def test_a_good_rewrite_passes_in_any_language_and_after_a_short_question(question: str, gold: str, text: str) -> None:
    assert refused_by_all(text, gold, question) is None
    assert refused_by_all(f"{question} {text}", gold, question) == "echo"


def test_a_rewrite_without_spaces_may_say_it_in_other_words() -> None:
    question, gold = "镭是什么？", "镭是一种放射性元素，于1898年在巴黎被发现，在黑暗中会发光。"
    assert refused("1898年人们在巴黎发现了镭，这种放射性元素在黑暗中会发光。", gold, question) is None
    assert refused("1889年人们在巴黎发现了镭，这种放射性元素在黑暗中会发光。", gold, question) == "key_facts"


def test_a_text_much_shorter_or_longer_than_the_gold_answer_is_refused() -> None:
    prompt = "What is it?"
    assert refused("Gold is Au.", GOLD, prompt) == "length"
    assert refused("Gold is Au.", GOLD, prompt, shortest=0.0) is None
    assert refused("Au.", "Au!", prompt) == "unchanged"
    assert refused("中华人民共和国。", "中华人民共和国", "这是什么？") == "unchanged"
    distinct = [chr(97 + i % 26) + chr(97 + i // 26) for i in range(120)]
    assert refused(f"{' '.join(distinct)} Au", prompt=" ".join(distinct)) == "length"
    assert refused(f"{' '.join(distinct)} Au", prompt=" ".join(distinct), longest=7.0) is None


@given(st.text(max_size=200), st.text(max_size=80), st.text(max_size=80))
@settings(deadline=None)
def test_no_text_breaks_a_guard(text: str, prompt: str, answer: str) -> None:
    assert refused_by_all(text, answer, prompt) in (None, *GUARDS)


@pytest.mark.parametrize(
    ("gold", "part", "other", "guard"),
    [
        ("Canberra is the capital of Australia and its seat of government.", "Canberra", "Sydney", "key_facts"),
        ("True. The policy covers damage by water in the cellar.", "True", "False", "key_facts"),
        ("Take 500 mcg by mouth with a meal every morning.", "mcg", "mg", "key_facts"),
        ("Take 500 mcg by mouth with a meal every morning.", "mcg", "micrograms", None),
        ("Add 5 oz of flour and stir it until smooth.", "oz", "kg", "key_facts"),
        ("Take two tablets by mouth with a meal every morning.", "two", "five", "invented"),
        ("Take two tablets by mouth with a meal every morning.", "two", "both", None),
        ("Stop the drug when the filtration rate is < 30 in adults.", "<", ">", "opposite"),
        ("Stop the drug when the filtration rate is < 30 in adults.", "<", "above", "opposite"),
        ("Stop the drug when the filtration rate is < 30 in adults.", "<", "less than", None),
        ("You may bring at most 3 bags with you on board.", "at most", "at least", "opposite"),
        ("You may bring at most 3 bags with you on board.", "at most", "up to", None),
        ("Please write to support@example.com and tell us about it.", "support", "help", "key_facts"),
        ("You can change it on https://example.com/account/reset, if you like.", "reset", "delete", "key_facts"),
        ("You can change it on https://example.com/account/reset, if you like.", ", if you like", "", None),
        ("Send me the number of your order and I'll check it.", "I'll", "I will", None),
        ("Treatment is rest and plenty of fluids for some time.", "Treatment is", "It is treated with", None),
        ("Take 2 tablets a day, in the morning and at night.", ", in", ": one tablet in", None),
        ("It holds at p < 0.05, with a power of 0.8.", "p < 0.05, with a power of", "0.05, with a power over", None),
        ("请访问https://example.com获取更多关于这个产品的详细信息和使用说明。", "获取", "了解", None),
    ],
)
def test_one_changed_part_is_refused_where_it_changes_a_fact(
    gold: str, part: str, other: str, guard: str | None
) -> None:
    assert fired_guard(Case("Tell me.", gold, gold.replace(part, other)), RefineConfig()) == guard
