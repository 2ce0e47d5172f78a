"""Stage 1 on problems, with scripted models: who is asked, which solution is kept, and which rows are trained."""

import json
from dataclasses import replace

import pytest
from fake_models import FakeModel

from actors.refine.stage1 import grade_solutions
from raft_ray.config import Config, DataConfig, RefineConfig, Target
from raft_ray.data import Row, RowTable, Slice
from raft_ray.data.row_table import read_table
from raft_ray.errors import ConfigError, DataError
from raft_ray.generation.requests import Completion
from raft_ray.refine import schema
from raft_ray.refine.export import export
from raft_ray.refine.refiner import unrefined
from raft_ray.refine.roles import check_refine, load_templates
from raft_ray.refine.solver import Solver, is_solvable
from raft_ray.report.refine_facts import read_facts
from raft_ray.report.refine_page import refinement

QUESTION = "Mia has 3 bags of 4 pears, and eats 2 of the pears. How many pears are left?"
RIGHT = "She has 3 * 4 = 12 pears, so 12 - 2 = 10 are left."
LONGER = f"Let us count the pears first. {RIGHT}"
WRONG = "She has 3 + 4 = 7 pears, so 7 - 2 = 5 are left."
WORKED = "3 bags hold 3*4=12 pears, and 12-2=10 remain.\n#### 10"


def problem(answer="10", index=0):
    return Row(index, index + 1, [{"role": "user", "content": QUESTION}], answer, [answer])


def scripted(unaided, shown):
    """Returns a model that gives the replies of each list in turn, and a wrong solution after them."""
    unaided, shown = iter(unaided), iter(shown)
    return FakeModel(lambda asked: next(unaided if asked == QUESTION else shown, WRONG))


def solved(unaided=(), shown=(), *, row=None, fuser=None, grader=grade_solutions):
    config = RefineConfig(solve=True, attempts=4, fuser="large" if fuser else "none")
    models, rows = {"self": scripted(unaided, shown), "large": fuser}, [unrefined(row or problem())]
    Solver(config, 0, load_templates(config)["solve"], lambda _, name: models[name], grader).solve(rows)
    return rows[0], models["self"]


def test_the_shortest_right_solution_is_kept_and_nobody_is_shown_the_answer():
    row, model = solved([LONGER, WRONG, RIGHT, "10"])

    assert (row["fused"], row["refused"], schema.answer_source(row)) == (RIGHT, None, "unaided")
    assert model.asked == [[QUESTION] * 4]
    assert model.calls[0]["sample_indices"] == [0, 1, 2, 3]


def test_no_call_has_more_requests_than_a_batch():
    config, model = RefineConfig(solve=True, attempts=4, batch=5), FakeModel(lambda _: RIGHT)
    rows = [unrefined(problem(index=index)) for index in range(3)]
    Solver(config, 0, "", lambda *_: model, grade_solutions).solve(rows)

    assert list(map(len, model.asked)) == [5, 5, 2]
    assert all(row["accepted"] for row in rows)


def test_a_model_that_fails_is_shown_the_answer_before_the_fuser_is_asked():
    fuser = scripted([RIGHT], [])
    row, model = solved(shown=[LONGER], fuser=fuser)

    assert (row["fused"], schema.answer_source(row), fuser.asked) == (LONGER, "shown_answer", [])
    assert "10" in model.asked[1][0]


@pytest.mark.parametrize(("unaided", "shown", "calls"), [([RIGHT], [], 1), ([], [RIGHT], 2)])
def test_the_fuser_solves_what_the_model_cannot(unaided, shown, calls):
    fuser = scripted(unaided, shown)
    row, _ = solved(fuser=fuser)

    assert (row["fused"], schema.answer_source(row), len(fuser.asked)) == (RIGHT, "fuser", calls)


@pytest.mark.parametrize(
    "solution",
    [
        "There are 10 pears left.",
        "After all of her eating, Mia is going to have exactly 10 pears left in her bags.",
        "She has 3 * 4 = 12 pears, then 12 - 2 = 10, and at last 10 - 2 = 8.",
        "She has 3 * 4 = 14 pears, so 14 - 4 = 10 are left.",
        f"Based on the reference knowledge provided, {RIGHT}",
        "She has 3 * 4 = 12 pears, and 12 - 2 = 10, which matches the given answer.",
        Completion(RIGHT, truncated=True),
    ],
)
def test_a_guess_a_false_working_and_talk_of_the_answer_are_no_solutions(solution):
    row, _ = solved([solution], [solution])

    assert (row["accepted"], row["refused"]) == (False, "unsolved")


@pytest.mark.parametrize("solution", [f"{WRONG} So the answer is 10.", f"The answer is 10. {RIGHT}"])
def test_a_model_that_sees_the_answer_must_derive_it(solution):
    assert not solved(shown=[solution])[0]["accepted"]


def test_a_solution_does_not_echo_the_prompt_that_showed_the_answer():
    own_words = f"{RIGHT} The answer is 10."

    assert not solved(shown=[f"{RIGHT}\nThe right answer is: 10"])[0]["accepted"]
    assert solved(shown=[own_words])[0]["fused"] == own_words


def test_the_number_of_a_step_is_neither_a_result_nor_working():
    solution = "Step 1: She eats 2 of the 3 pears.\nStep 2: That leaves 3 - 2 = 1 pear."
    guess = "Step 1: Count the pears in all of the bags.\nStep 2: The answer is 10."

    assert solved(shown=[solution], row=problem("1"))[0]["fused"] == solution
    assert not solved([guess])[0]["accepted"]


def test_a_users_grader_decides_in_the_place_of_the_shipped_one():
    def wants_five(cases):
        return [float(case.candidate.endswith("5 are left.") and case.gold == "10") for case in cases]

    assert solved([RIGHT], grader=wants_five)[0]["fused"] == WRONG
    with pytest.raises(ConfigError, match=r"refine\.grader=nowhere:grade: cannot be imported"):
        check_refine(RefineConfig(grader="nowhere:grade"))


def test_a_worked_answer_keeps_its_mark_and_stays_as_it_is_without_a_solution():
    assert solved([RIGHT], row=problem(WORKED))[0]["fused"] == f"{RIGHT}\n#### 10"
    assert solved([RIGHT], row=problem(r"It is 12 - 2, or $\boxed{10}$."))[0]["fused"].endswith(r"$\boxed{10}$")

    row, _ = solved(row=problem(WORKED))
    assert (row["fused"], row["refused"]) == (WORKED, "unreached")


def test_only_results_are_solved():
    answers = ["10", WORKED, "Pears ripen best in a cool and dark room.", "<think>3 * 4 - 2</think>10"]

    assert [is_solvable(answer, RefineConfig(solve=True)) for answer in answers] == [True, True, False, False]
    assert not is_solvable("10", RefineConfig())


def written(folder, *solutions):
    """Writes a refined folder with a row for each solution, and returns the training rows with their answers."""
    rows = RowTable()
    rows.write(problem(index=index) for index in range(len(solutions)))
    refined = [solved([solution], row=row)[0] for row, solution in zip(rows, solutions, strict=True)]
    schema.write_part(schema.refined_table(refined), Slice(0, len(rows)), "settings", folder)
    schema.write_summary(folder, schema.summarise(refined))
    return schema.with_refined_answers(rows, folder)


def test_an_unsolved_row_is_trained_only_by_a_method_on_gold_answers(tmp_path):
    rows, config = written(tmp_path, WRONG, RIGHT, WRONG), Config(refine=RefineConfig(solve=True))
    on_gold = replace(config, distill=replace(config.distill, target=Target.gold))

    assert [(row.index, row.fused) for row in schema.with_targets(rows, config)] == [(0, RIGHT)]
    assert len(schema.with_targets(rows, on_gold)) == 3
    with pytest.raises(DataError, match=r"solved none of the 1 problems.*refine\.fuser"):
        schema.with_targets(written(tmp_path, WRONG), config)


def test_an_unsolved_row_is_neither_exported_nor_read_back(tmp_path):
    folder = tmp_path / "refined"
    folder.mkdir()
    written(folder, WRONG, RIGHT)

    assert export(folder, "jsonl", tmp_path / "rows.jsonl") == 1
    assert [row.fused for row in read_table(str(folder), DataConfig(), split="train")] == [RIGHT]


def test_the_summary_and_the_report_say_how_many_are_solved_and_how_to_solve_more(tmp_path):
    written(tmp_path, WRONG, RIGHT, WRONG)
    summary = schema.describe_summary(json.loads((tmp_path / schema.SUMMARY).read_text()), tmp_path)
    _, finding = refinement(read_facts(tmp_path, 0.8))[0]

    assert "(1 solved unaided); 2 unsolved problems are not trained" in summary
    assert "2 of the 3 problems have no solution" in finding
    assert "refine.fuser" in finding


@pytest.mark.parametrize(("rewrites", "advises"), [(1, True), (20, False)])
def test_a_small_share_of_own_answers_comes_with_advice(rewrites, advises):
    said = schema.describe_own_share(32, {"rewrite": rewrites, "gold": 32 - rewrites}, 0)

    assert f"{rewrites / 32:.0%} of the 32 trained answers" in said
    assert ("refine.rewriter" in said) == advises
