"""The values that `auto` chooses never contradict each other, and hold for a table of any size."""

import json
import shutil
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given
from hypothesis import settings as hypothesis_settings
from hypothesis import strategies as st

from raft_ray.auto import choose_settings
from raft_ray.checks import check_values
from raft_ray.checks.preflight import preflight
from raft_ray.config import settings
from raft_ray.system.machine import GIB, Machine

pytestmark = pytest.mark.usefixtures("workspace")

NO_NLI = ("refine.entailment_model=null", "eval.entailment_model=null")
PREAMBLE = "Think about the question before you answer it. " * 14
THINKING = (
    "{% if enable_thinking %}<|im_start|>system\n" + PREAMBLE + "<|im_end|>\n{% endif %}"
    "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)


@pytest.fixture
def long_model(tiny_model):
    """The key of a model with a long context, whose template has a long system prompt for thinking, as SmolLM3's."""
    path = Path(shutil.copytree(tiny_model, "long"), "config.json")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"max_position_embeddings": 65536}))
    Path("long/chat_template.jinja").write_text(THINKING)
    return "model.path=./long"


def chosen(questions, answer, *keys):
    rows = ({"question": question, "answer": answer.format(number)} for number, question in enumerate(questions))
    Path("train.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    config = settings.load("auto", ["data.train=train.jsonl", *NO_NLI, *keys])
    lines = choose_settings(config, machine=Machine(256 * GIB))
    check_values(config)
    return config, "\n".join(lines)


@hypothesis_settings(max_examples=12, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(
    rows=st.integers(1, 40),
    sentences=st.integers(0, 12),
    thinks=st.booleans(),
    teaches=st.sampled_from(["knowledge", "skill"]),
    key=st.sampled_from(["run.seed=0", "distill.balance=ema", "learner.lora.rank=4", "distill.damping.rank=0"]),
)
@example(rows=3, sentences=0, thinks=True, teaches="knowledge", key="teacher.reference_turns=1")
def test_the_checks_of_a_run_accept_what_was_chosen(long_model, rows, sentences, thinks, teaches, key):
    questions = [f"Where is lamp {number}?" for number in range(rows)]
    answer = "Room {}" + ". It is on the left" * sentences
    config, _ = chosen(questions, answer, long_model, f"model.thinking={thinks}", f"data.teaches={teaches}", key)

    assert preflight(config).train


def test_a_large_table_keeps_the_whole_recipe():
    config, told = chosen([f"Where is lamp {number}?" for number in range(6000)], "Room {}", "model.path=random:tiny")

    assert config.distill.rewordings > 0
    assert config.distill.neighbours.rows > 0
    assert "with fewer epochs than the 10 of a small table: learner.epochs=3" in told


@pytest.mark.parametrize(("keys", "language"), [([], "en"), (["data.language=pl"], "pl"), (["data.language=no"], "no")])
def test_the_language_is_decided_once_and_a_key_overrules_it(keys, language):
    questions = [f"Where was {name} born?" for name in ("Łukasz Zieliński", "Paweł Woźniak", "Małgorzata Szymańska")]
    config, _ = chosen(questions, "Gdańsk {}", "model.path=random:tiny", *keys)

    assert config.data.language == language
    assert (config.target == "gold") == (language != "en")
