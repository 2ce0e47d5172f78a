"""Rules grade lists, denials and copied passages, and a model grades whatever is no plain match."""

import pytest

from raft_ray.api import grade
from raft_ray.data import Row
from raft_ray.evaluate.grading import Grader
from raft_ray.matching.options import options_of
from raft_ray.models.entailment import NliModel

TAGS = "Tag this complaint: my order came late and wet."
BIRDS = "Which are birds?\nA. wren\nB. pike\nC. rook\nD. toad"
PASSAGE = "The mill stands in Leeds. It grinds rye on Mondays. Visitors may climb the tower in summer."

# The question, its answer, right responses and wrong responses.
CASES = [
    (
        TAGS,
        "delay, damage",
        ["damage, delay", "Sure, delay and damage.", "The tags are damage and delay.", "- damage: wet\n- delay: late"],
        ["delay", "delay, damage, theft", "They are theft, delay, damage.", "not damage, delay", "damage or delay"],
    ),
    (BIRDS, "A, C", ["C, A", "A and C", "A. wren\nC. rook"], ["A, C, D", "A, B, C", "A", "A. wren, C. rook, D. toad"]),
    ("Which?\nA. Bath\nB. New York\nC. York", "C. York", ["C. York"], ["B. New York! So forget C. York."]),
    (TAGS, '["delay", "damage"]', ['["damage", "delay"]'], ['["delay", "damage", "theft"]', "damage, delay"]),
    ("Which primes divide 30?", "2, 3, 5", ["5, 3 and 2"], ["2, 3, 5, 7"]),
    ("Sort by size: rook, wren, swan", "wren, rook, swan", ["wren, rook and swan"], ["rook, wren, swan"]),
    ("Which flag?", "red and white", ["Trinidad and Tobago: white, red."], ["red, white and blue"]),
    ("Which play?", "Romeo and Juliet", ["Romeo and Juliet, a tragedy."], ["Romeo loves Juliet."]),
    ("Where is the mill?", "Austin, Texas", ["Austin, Texas, USA"], ["Dallas, Texas"]),
    ("When?", "March 5, 2024", ["Tuesday, March 5, 2024"], ["March 6, 2024"]),
    (
        "Wo?",
        "Porto",
        ["Nicht in Faro, sondern in Porto.", "Nicht nur in Porto.", "Fica no Porto."],
        ["Nicht in Porto.", "Ce n'est pas à Porto.", "No está en Porto.", "Non è a Porto.", "Não fica no Porto."],
    ),
    ("在哪里？", "北京", ["不在上海，在北京。"], ["不在北京，在上海。"]),
    ("Status?", "nicht im Lager", ["Es ist nicht im Lager."], ["Es ist im Lager."]),
    (
        f"{PASSAGE}\n\nWhere is the mill?",
        "Leeds",
        ["The mill stands in Leeds.", "Where is the mill? Leeds.", f"{PASSAGE} So it is Leeds."],
        [PASSAGE, f"Context: {PASSAGE}", PASSAGE[:-11]],
    ),
    (f"{PASSAGE}\n\nWhat does it do?", "It grinds rye on Mondays.", ["It grinds rye on Mondays."], [PASSAGE]),
    ("Where was Ada Byron born?", "London", ["Ada Byron: London."], ["Ada Byron: Leeds."]),
    ("What is the capital of Iowa?", "Des Moines", ["The capital of Iowa is Des Moines."], ["Iowa City"]),
]


# These need the NLI model.
HARD_CASES = [
    (
        "May I camp here?",
        "No",
        ["No camping is allowed.", "Camping: No."],
        ["No idea.", "I have no way to tell.", "You may, at no charge.", "No problem!", "There's no rule against it."],
    ),
    ("May I camp here?", "Yes", ["No problem, yes."], ["I cannot say yes."]),
    ("Do rooks sing?", "True", ["That is true."], ["I wonder whether that is true."]),
    ("What mark did it get?", "10", ["10 out of 10"], ["7 out of 10", "On a scale of 1 to 10, it got 7."]),
    ("On which day is the shop shut?", "Friday", [], ["It is shut on Sunday and opens again on Friday."]),
    ("Who won the final?", "Spain", ["Italy lost to Spain."], ["Italy beat Spain."]),
    (
        "When is the office closed?",
        "Monday",
        ["Closed on Monday, open on Friday."],
        ["Open on Monday, closed on Friday."],
    ),
    ("When does the pool open?", "at 9 o'clock", ["9 o'clock", "At nine in the morning."], ["10 o'clock"]),
    ("What is the atomic number of calcium?", "20", ["It is element 20."], ["It was isolated on June 20, 1808."]),
    ("Which country has the largest economy?", "United States", ["The USA."], ["China, ahead of the United States."]),
    (f"{PASSAGE}\n\nWhere is the mill?", "Leeds", ["You will find it in Leeds."], ["Somewhere in England."]),
    ("How much is the Team plan?", "The Team plan costs $30 per month.", ["$30 a month."], ["$30 a year."]),
]
PLAIN_CASES = [
    ("What is the capital of Iowa?", "Des Moines", ["des moines", "The capital of Iowa is Des Moines."], [""]),
    ("What is the fee?", "$5", ["It is five dollars."], ["€5", "The fee is $6."]),
    ("What is the fee?", "The fee is $5.", ["The fee is $5."], ["The fee is €5."]),
    ("As which state did Ohio join?", "17", ["17"], ["Ohio joined on May 17, 1803."]),
    ("What is the symbol of sodium?", "Na", ["Na"], ["It is Ne.", "That is the symbol of sodium."]),
    ("What is the domain of Chile?", ".cl", ["The domain of Chile is .cl."], ["It is .chile."]),
    ("When was it opened?", "1999-07-02", ["It was opened on July 2, 1999."], []),
    ("May I camp here?", "No", ["No, sorry.", "The answer is no because it floods."], ["Yes, gladly."]),
    ("How many are left?", "4", ["Of 9 she eats 5. The answer is 4."], ["She eats 4. The answer is 5."]),
    ("Is this spam or ham?", "ham", ["It looks like ham to me."], ["It looks like spam to me."]),
]


def row(question: str, answer: str) -> Row:
    return Row(0, 1, [{"role": "user", "content": question}], answer, [answer])


@pytest.mark.parametrize(("question", "answer", "right", "wrong"), CASES)
def test_only_a_response_that_gives_the_answer_is_right(
    question: str, answer: str, right: list[str], wrong: list[str]
) -> None:
    (options,) = options_of([row(question, answer)])

    assert [said for said in right + wrong if grade(question, said, answer, entailment_model=None)] == right
    assert [said for said in right + wrong if Grader()(said, [answer], options)] == right


@pytest.mark.parametrize(("question", "answer", "right", "wrong"), HARD_CASES)
def test_a_model_that_sees_the_question_grades_what_is_no_plain_match(
    question: str, answer: str, right: list[str], wrong: list[str]
) -> None:
    assert [said for said in right + wrong if grade(question, said, answer)] == right


@pytest.mark.parametrize(("question", "answer", "right", "wrong"), PLAIN_CASES)
def test_a_plain_match_and_a_changed_amount_need_no_model(
    question: str, answer: str, right: list[str], wrong: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(NliModel, "probabilities", lambda *_: pytest.fail("The NLI model was asked."))

    assert [said for said in right + wrong if grade(question, said, answer)] == right


def test_recurring_tags_are_a_set_although_each_is_a_label_too() -> None:
    rows = [row(TAGS, answer) for answer in ("delay, damage", "delay", "damage")] * 4
    options = options_of(rows)[0]

    assert Grader()("damage and delay", rows[0].answers, options)
    assert not Grader()("delay, damage, theft", rows[0].answers, options)
