"""Stage 1 on rows, with an invented model: filter, fallback, attempts, rounds, trail, determinism."""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
import pytest
from fake_models import FakeModel, letters
from refine_fixture import read_refined

from raft_ray.config import Config, Dtype, ModelConfig, RefineConfig, RefineModelConfig
from raft_ray.data import Row
from raft_ray.errors import ConfigError
from raft_ray.generation.named_models import model_config
from raft_ray.generation.requests import Completion
from raft_ray.refine.refiner import Refiner, unrefined
from raft_ray.refine.roles import check_refine, load_templates, local_models, models_used
from raft_ray.refine.schema import REFINED_SCHEMA, SUMMARY, RefinedRow, refined_table, summarise, write_summary

REWRITE = "{prompt} The answer is {answer}.\nRepeat this answer as one complete sentence."
FUSE = "FUSE {prompt}|{answer}|{rewrite}"
REMOTE = RefineModelConfig(base_url="http://127.0.0.1:1/v1", model="m")


def judging(scores: dict[str, float | None]) -> FakeModel:
    """A model that looks its scores up; it says nothing useful where there is none."""
    return FakeModel(lambda candidate: json.dumps({"reason": "", "score": scores[candidate]}))


def row(index: int = 0, prompt: str = "What is the symbol of gold?", answer: str = "Au", before: Any = ()) -> Row:
    messages = [*before, {"role": "user", "content": prompt}]
    return Row(index=index, line=index + 1, messages=messages, answer=answer, answers=[answer])


class Whole(Refiner):
    def refine(self, rows: list[Row]) -> list[RefinedRow]:
        refined = [unrefined(row) for row in rows]
        self.rewrite(refined)
        if self.config.fuser != "none":
            self.fuse(refined)
        return refined


def refiner(
    model: FakeModel, *judges: FakeModel, seed: int = 0, fuser: FakeModel | None = None, **changes: Any
) -> Whole:
    """The judges are `x` and `y`; nobody fuses unless `fuser` is given."""
    models = {"self": model, "other": fuser, **dict(zip("xy", judges, strict=False))}
    names = {"fuser": "other" if fuser else "none", "judges": ["x", "y"][: len(judges)]}
    prompts = {"rewrite": REWRITE, "fuse": FUSE, "judge": "{candidate}"}
    config = RefineConfig(**({"tau": -1.0, "entailment_model": None} | names | changes))
    return Whole(config, seed, letters, prompts, lambda _, name: models[name])


def fusing(
    scores: dict[str, float | None], replies: Sequence[str | Completion], **changes: Any
) -> tuple[RefinedRow, FakeModel, FakeModel]:
    """One row whose rewrite is `The symbol is Au.` and whose fused candidates are `replies`."""
    queue = iter(replies)
    model = FakeModel(lambda text: next(queue) if text.startswith("FUSE") else "The symbol is Au.")
    judge = judging(scores)
    refined = refiner(model, judge, fuser=model, **changes).refine([row()])
    return refined[0], model, judge


def test_the_rewriting_prompt_takes_the_place_of_the_last_message_only() -> None:
    before = [{"role": "system", "content": "Be brief."}, {"role": "user", "content": "Hi {answer}"}]
    before.append({"role": "assistant", "content": "Hello."})
    model = FakeModel(lambda _: "The symbol is Au.")
    refined = refiner(model, temperature=0.4, max_new_tokens=17).refine([row(prompt="{answer}?", before=before)])
    (call,) = model.calls
    assert call["chats"][0][:-1] == before
    assert call["chats"][0][-1] == {
        "role": "user",
        "content": "{answer}? The answer is Au.\nRepeat this answer as one complete sentence.",
    }
    assert (call["temperature"], call["max_new_tokens"]) == (0.4, 17)
    assert refined[0]["messages"][-1] == {"role": "user", "content": "{answer}?"}


def test_other_right_answers_help_where_they_are_short_and_do_no_harm_where_they_are_long() -> None:
    long = [
        "Air scatters the blue part of sunlight more than the red.",
        "Of all colours air scatters blue the most.",
    ]
    for answers, text in (
        (long, "The air scatters blue sunlight more than red sunlight."),
        (["USA", "United States"], "They came from the United States."),
    ):
        asked = replace(row(answer=answers[0]), answers=answers)
        assert refiner(FakeModel(lambda _, text=text: text)).refine([asked])[0]["fused"] == text  # type: ignore[misc]


def test_an_answer_about_tags_of_thinking_is_not_cut_at_them() -> None:
    gold = "Ask the model to keep its notes inside <thinking> tags."
    (refined,) = refiner(FakeModel(lambda _: gold.replace("Ask", "Tell"))).refine([row(answer=gold)])
    assert (refined["refused"], refined["fused"]) == ("tags", gold)


def test_a_rewrite_below_tau_is_dropped_and_the_row_keeps_gold() -> None:
    near, far = "Au, ua", "Au, zzzzzzzzzz"
    model = FakeModel(lambda text: near if "gold" in text else far)
    rows = [row(0), row(1, prompt="What is the symbol of aurum?")]
    accepted, refused = refiner(model, tau=0.8).refine(rows)
    assert (accepted["accepted"], accepted["refused"], accepted["fused"]) == (True, None, near)
    assert (refused["accepted"], refused["refused"], refused["fused"]) == (False, "similarity", "Au")
    assert accepted["similarity"] == pytest.approx(1.0)
    assert refused["similarity"] < 0.8
    assert refused["rewrite"] == far


@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        (Completion("The symbol is Au and", truncated=True), "truncated"),
        (Completion("", too_long=True), "too_long"),
        (Completion("", failed="429"), "failed"),
        ("  ", "empty"),
        ("Answer: Au", "leak"),
        ("The symbol is Ag.", "key_facts"),
        ("The symbol is Au, said Berzelius.", "invented"),
        # Thinking is no part of the answer.
        ("<think>The symbol of gold is Au.</think>", "empty"),
        ("<think>The symbol of gold is Au.", "empty"),
        ("The symbol of gold is Au.</think>", "empty"),
        ("<think>It is Au.</think>The symbol of gold is Ag.", "key_facts"),
        (Completion("", truncated=True), "truncated"),
    ],
)
def test_a_rewrite_that_cannot_be_used_is_never_trained_on(reply: str | Completion, reason: str) -> None:
    model = FakeModel(lambda _: reply)
    refined = refiner(model, judging({}), fuser=model).refine([row()])[0]
    assert (refined["refused"], refined["accepted"], refined["fused"]) == (reason, False, "Au")
    assert (refined["candidates"], refined["rounds"]) == ([], 0)


@pytest.mark.parametrize("thinking", ["<think>Reference answer: Ag. Ag Ag Ag Ag Ag.</think>", "It wants Au.</think>"])
def test_a_rewrite_is_what_comes_after_thinking(thinking: str) -> None:
    refined = refiner(FakeModel(lambda _: f"{thinking}The symbol of gold is Au.")).refine([row()])[0]
    assert (refined["refused"], refined["fused"]) == (None, "The symbol of gold is Au.")


def test_characters_that_no_row_may_have_are_left_out_of_what_models_write() -> None:
    refined = refiner(FakeModel(lambda _: "The symbol of gold\ud83d is\0 Au.")).refine([row()])[0]
    assert {refined["rewrite"], refined["fused"]} == {"The symbol of gold is Au."}


def test_guards_on_facts_can_be_switched_off() -> None:
    model = FakeModel(lambda _: "The symbol is Ag, said Berzelius.")
    refined = refiner(model, require_key_facts=False, refuse_invented=False).refine([row()])[0]
    assert refined["fused"] == "The symbol is Ag, said Berzelius."


def test_refused_rows_alone_are_rewritten_again() -> None:
    model = FakeModel(lambda text: "lost" if "gold" in text and len(model.asked) == 1 else "It is Au.")
    rows = [row(0, prompt="aurum?"), row(1), row(2, prompt="aurum?")]
    refined = refiner(model, attempts=3).refine(rows)
    assert [len(call["chats"]) for call in model.calls] == [3, 1]
    assert [call["sample_indices"] for call in model.calls] == [[0, 0, 0], [1]]
    assert [one["fused"] for one in refined] == ["It is Au."] * 3


def test_without_a_fuser_the_accepted_rewrite_is_the_fused_answer() -> None:
    model = FakeModel(lambda _: "The symbol is Au.")
    refined = refiner(model).refine([row()])[0]
    assert (refined["fused"], refined["candidates"], refined["rounds"]) == ("The symbol is Au.", [], 0)
    assert len(model.calls) == 1
    assert (refiner(model).refine([]), len(model.calls)) == ([], 1)


def test_the_best_candidate_over_all_rounds_wins() -> None:
    scores = {"The symbol is Au.": 0.3, "Au ka.": 0.4, "Au kb.": 0.7, "Au kc.": 0.5, "Au kd.": 0.6}
    refined, model, _ = fusing(scores, ["Au ka.", "Au kb.", "Au kc.", "Au kd."], candidates=2, rounds=2)
    assert refined["fused"] == "Au kb."
    assert refined["rounds"] == 2
    assert [(c["source"], c["round"], c["text"], c["score"]) for c in refined["candidates"]] == [
        ("rewrite", 0, "The symbol is Au.", 0.3),
        ("fuse", 1, "Au ka.", 0.4),
        ("fuse", 1, "Au kb.", 0.7),
        ("fuse", 2, "Au kc.", 0.5),
        ("fuse", 2, "Au kd.", 0.6),
    ]
    assert model.calls[1]["chats"][0][-1]["content"] == "FUSE What is the symbol of gold?|Au|The symbol is Au."


def test_a_model_as_judge_reads_the_whole_chat() -> None:
    before = [{"role": "user", "content": "Of gold."}, {"role": "assistant", "content": "Yes?"}]
    model, judge = FakeModel(lambda _: "The symbol is Au."), judging({})
    whole = refiner(model, judge, fuser=model, rounds=1)
    whole.prompts["judge"] = "{prompt}|{answer}|{candidate}"
    judge.reply = lambda _: "{}"
    whole.refine([row(prompt="Its symbol?", before=before), row(1)])
    assert judge.asked[0] == [
        "User: Of gold.\n\nAssistant: Yes?\n\nUser: Its symbol?|Au|The symbol is Au.",
        "What is the symbol of gold?|Au|The symbol is Au.",
    ]


def test_rows_leave_the_rounds_one_by_one_once_a_candidate_is_good_enough() -> None:
    replies = {"FUSE W": "It's Au!", "FUSE a": "Au k."}
    model = FakeModel(lambda text: replies.get(text[:6], "It is Au."))
    scores = {"It is Au.": 0.0, "It's Au!": 0.8, "Au k.": 0.5}
    rows = [row(0), row(1, prompt="aurum?")]
    refined = refiner(model, judging(scores), fuser=model, candidates=1, rounds=3, stop_score=0.8).refine(rows)
    assert [one["rounds"] for one in refined] == [1, 3]
    assert [len(call["chats"]) for call in model.calls] == [2, 2, 1, 1]


def test_the_rewrite_and_gold_take_part_where_configured() -> None:
    scores = {"The symbol is Au.": 0.6, "Au": 0.9, "Au ka.": 0.1}
    options = {"candidates": 1, "rounds": 1, "stop_score": 1.0}
    assert fusing(scores, ["Au ka."], **options)[0]["fused"] == "The symbol is Au."
    assert fusing(scores, ["Au ka."], candidate_gold=True, **options)[0]["fused"] == "Au"
    alone = fusing(scores, ["Au ka."], candidate_rewrite=False, **options)[0]
    assert (alone["fused"], [c["source"] for c in alone["candidates"]]) == ("Au ka.", ["fuse"])


def test_a_score_is_the_mean_over_the_judges_that_answered_and_the_trail_has_each() -> None:
    fused = iter(["Au ka.", "Au kb."])
    model = FakeModel(lambda text: next(fused) if text.startswith("FUSE") else "The symbol is Au.")
    judges = (
        judging({"The symbol is Au.": 0.2, "Au ka.": 1.0, "Au kb.": None}),
        judging({"The symbol is Au.": 0.9, "Au ka.": 0.5, "Au kb.": 0.8}),
    )
    refined = refiner(model, *judges, fuser=model, candidates=2, rounds=1).refine([row()])[0]
    _, first, second = refined["candidates"]
    assert first["scores"] == [{"judge": "x", "score": 1.0}, {"judge": "y", "score": 0.5}]
    assert second["scores"] == [{"judge": "x", "score": None}, {"judge": "y", "score": 0.8}]
    assert [candidate["score"] for candidate in refined["candidates"]] == [pytest.approx(0.55), 0.75, 0.8]
    assert refined["fused"] == "Au kb."
    assert summarise([refined])["judge_failures"] == {"x": 1}


def test_a_fused_candidate_that_cannot_be_used_is_kept_in_the_trail_but_not_judged() -> None:
    replies = ["The symbol is Ag.", Completion("", failed="500")]
    refined, _, judge = fusing({"The symbol is Au.": 0.1}, replies, candidates=2, rounds=1)
    assert judge.asked == [["The symbol is Au."]]
    unused = {"source": "fuse", "round": 1, "scores": [], "score": 0.0}
    assert refined["candidates"][1:] == [{"text": text, **unused} for text in ("The symbol is Ag.", "")]
    assert refined["fused"] == "The symbol is Au."


def test_if_every_candidate_is_refused_the_accepted_rewrite_is_used() -> None:
    refined, _, _ = fusing({}, ["Ag", "Au"], candidates=1, rounds=2, candidate_rewrite=False)
    assert (refined["fused"], refined["rounds"]) == ("The symbol is Au.", 2)


def test_a_candidate_that_no_judge_could_score_cannot_win_nor_end_the_rounds() -> None:
    scores: dict[str, float | None] = {"The symbol is Au.": 0.0, "Au ka.": None, "Au kb.": None}
    refined, _, _ = fusing(scores, ["Au ka.", "Au kb."], candidates=1, rounds=2, stop_score=0.0, candidate_gold=False)
    assert (refined["fused"], refined["rounds"]) == ("The symbol is Au.", 1)
    refined, _, _ = fusing(scores, ["Au ka.", "Au kb."], candidates=1, rounds=2, candidate_rewrite=False, stop_score=0)
    # Nobody judged anything: the rewrite, which passed the filter, stays.
    assert (refined["fused"], refined["rounds"]) == ("The symbol is Au.", 2)


def test_rewriter_and_fuser_can_be_different_models_and_get_the_seed_of_the_run() -> None:
    rewriter, fuser = FakeModel(lambda _: "The symbol is Au."), FakeModel(lambda _: "Au ka.")
    judge = judging({"The symbol is Au.": 0.1, "Au ka.": 0.3})
    refined = refiner(rewriter, judge, fuser=fuser, seed=5, candidates=2, rounds=2).refine([row()])[0]
    assert (refined["rewrite"], refined["fused"]) == ("The symbol is Au.", "Au ka.")
    assert [call["sample_indices"] for call in rewriter.calls + fuser.calls] == [[0], [2, 3], [4, 5]]
    assert {call["seed"] for call in rewriter.calls + fuser.calls} == {5}


def test_refined_rows_survive_parquet_and_come_back_in_order(tmp_path: Path) -> None:
    scores = {"The symbol is Au.": 0.3, "Au ka.": 0.4}
    rich = fusing(scores, ["Au ka."], candidates=1, rounds=1)[0]
    plain = unrefined(row(1))
    pq.write_table(refined_table([plain]), tmp_path / "part-00000001.parquet")
    pq.write_table(refined_table([rich]), tmp_path / "part-00000000.parquet")
    write_summary(tmp_path, summarise([rich, plain]))
    assert read_refined(tmp_path) == [rich, plain]
    # The summary does not disturb whoever reads the folder.
    assert pq.read_table(tmp_path).schema.equals(REFINED_SCHEMA)
    found = json.loads((tmp_path / SUMMARY).read_text())
    assert (found["rows"], found["accepted"]) == (2, 1)
    assert (found["refused"], found["sources"]) == ({"off": 1}, {"fuse": 1, "gold": 1})


@pytest.mark.parametrize(
    ("changes", "key"),
    [
        ({"rewriter": "none"}, r"refine\.rewriter=none: unknown name"),
        ({"judges": []}, r"refine\.judges: none named"),
        ({"judges": ["exact", "exact"]}, r"refine\.judges=.*twice"),
        ({"judges": ["self"], "judge_prompt": "rewrite"}, r"refine\.judge_prompt=rewrite: .*lacks \{candidate\}"),
        ({"rewriter": "bgi", "models": {"big": REMOTE}}, r"refine\.rewriter=bgi: .*did you mean big\?"),
    ],
)
def test_settings_that_cannot_work_are_named_before_anything_starts(changes: dict[str, Any], key: str) -> None:
    with pytest.raises(ConfigError, match=key):
        check_refine(RefineConfig(**changes))


@pytest.mark.parametrize(
    ("name", "model", "message"),
    [
        ("big", {}, ": .*neither is set"),
        ("big", {"path": "p", "base_url": "http://x", "model": "m"}, ": .*both are set"),
        ("big", {"base_url": "http://x"}, r"\.model: not set"),
        ("big", {"base_url": "me:secret@host", "model": "m"}, r"\.base_url: must be an address such as http"),
        ("big", {"base_url": "http://x:PORT/v1", "model": "m"}, r"\.base_url: must be an address such as http"),
        ("big", {"base_url": "http://x?a=b", "model": "m"}, r"\.base_url: must hold no query"),
        ("big", {"path": "p", "api_key_env": "K"}, r"\.api_key_env: is for endpoints"),
        ("big", {"base_url": "http://x", "model": "m", "thinking": True}, r"\.thinking: is for models that run here"),
        ("big", {"base_url": "http://x", "model": "m", "api_key_env": "NONE"}, r"\.api_key_env: .* NONE is not set"),
        ("exact", {"path": "p"}, ": the name exact is taken"),
        ("big", {"path": "p", "tensor_parallel": 2}, r".* set refine\.models\.big\.num_gpus=2"),
    ],
)
def test_a_model_that_is_unclear_is_named_with_the_fix(name: str, model: dict[str, Any], message: str) -> None:
    refine = RefineConfig(rewriter=name, models={name: RefineModelConfig(**model)})
    with pytest.raises(ConfigError, match=rf"refine\.models\.{name}{message}"):
        check_refine(refine)


def test_models_in_use_are_those_with_a_role_and_others_need_no_key() -> None:
    idle = RefineModelConfig(base_url="http://x", model="m", api_key_env="NO_KEY")
    models = {"big": REMOTE, "small": RefineModelConfig(path="p"), "idle": idle}
    refine = RefineConfig(rewriter="small", fuser="big", judges=["exact", "self", "big"], models=models)
    check_refine(RefineConfig(rewriter="small", fuser="big", models=models))
    assert models_used(refine) == ["small", "big", "self"]
    assert local_models(refine) == ["small", "self"]
    refine.fuser = "none"  # nobody fuses, so nobody judges
    assert models_used(refine) == ["small"]


def test_only_the_prompts_of_roles_in_play_are_recorded() -> None:
    assert list(load_templates(RefineConfig())) == ["rewrite", "fuse"]
    assert list(load_templates(RefineConfig(judges=["exact", "self"]))) == ["rewrite", "fuse", "judge"]
    assert list(load_templates(RefineConfig(fuser="none"))) == ["rewrite"]


def test_a_local_model_is_trusted_only_where_it_is_named() -> None:
    config = Config(model=ModelConfig(trust_remote_code=True, allow_pickle=True, dtype=Dtype.float32))
    config.refine.models = {"big": RefineModelConfig(path="p", context=99)}
    assert model_config(config, "self") is config.model
    big = model_config(config, "big")
    assert (big.path, big.context, big.dtype) == ("p", 99, Dtype.float32)
    assert not big.trust_remote_code
    assert not big.allow_pickle
