"""What the commands refuse: every mistake in a config, in data or in a model folder, in one clear line."""

import ctypes
import re
from collections.abc import Iterable
from pathlib import Path

import pytest
from typer.testing import CliRunner

from raft_ray import cli
from raft_ray.cli import doctor

# A command that is refused, and pieces of its one line on stderr. An indented line goes on with the one before it.
BAD_CONFIGS = """
run smoke learner.lrr=1 | unknown key learner.lrr | did you mean learner.lr?
run smoke distil.temp=2 | unknown key distil.temp | did you mean distill.temperature?
run smoke distill.ema_beta=1 | distill.ema_beta=1 | less than 1
run smoke distill.balance=EMA | one of ema, fixed
run smoke run.storage=ftp://host/raft | no file system ftp | known: file, s3, gs
show-config smok | no preset is called smok
eval smoke eval.general_rows=0 | eval.general_rows=0 | at least 1
eval smoke eval.judge_max_new_tokens=0 | eval.judge_max_new_tokens=0 | at least 1
run smoke distill.rehearsal.share=4 | unknown key distill.rehearsal.share | did you mean distill.rehearsal.rows?
run smoke distill.practice.rows=4 | distill.practice.rows | was removed | distill.rewordings
run smoke distill.reversals=6 | distill.reversals | was removed | distill.rewordings
run smoke distill.openings=true | distill.openings | was removed | distill.target=gold
run smoke eval.batch_size=1 | unknown key eval.batch_size | did you mean eval.batch?
run smoke teacher.model_name=1 | unknown key teacher.model_name | did you mean teacher.path?
run smoke rollout.num_workers=1 | unknown key rollout.num_workers | did you mean rollout.actors?
run smoke learning_rate=1 | unknown key learning_rate | did you mean learner.lr?
run smoke learner.learning_rate=1 | unknown key learner.learning_rate | did you mean learner.lr?
run smoke data.max_response_length=9 | unknown key data.max_response_length | did you mean rollout.max_new_tokens?
run smoke trainer.save_freq=10 | unknown key trainer.save_freq | did you mean learner.checkpoint_every?
run smoke rollout.n=4 | unknown key rollout.n; rollout has actors, min_actors
run smoke actors=2 | did you mean refine.actors or rollout.actors or teacher.actors?
run smoke learner.lr.x=1 | unknown key learner.lr.x | learner.lr takes a number
run smoke learner=1 | learner is a section | learner.num_workers
run smoke learner.global_batch_size=1.5 | learner.global_batch_size=1.5 | a whole number
run smoke learner.global_batch_size=null | learner.global_batch_size=null | a whole number
run smoke learner.lr=fast | learner.lr=fast | a number
run smoke run.resume=maybe | run.resume=maybe | true or false
run smoke run.baselines=sft | run.baselines=sft | a list
run smoke run.trackers=[swanlab] | run.trackers=swanlab | pip install 'raft-ray[swanlab]'
run smoke refine.fuser=no | refine.fuser=no: unknown name | did you mean none?
run smoke distill.method=rafft | one of sft, replay, sdft, opd, raft | did you mean raft?
run smoke learner.lora.dropout=1 | learner.lora.dropout=1 | less than 1
run smoke learner.lora.alpha=64 | learner.lora.alpha=64: learner.lora.rank=0 | set learner.lora.rank=16
run smoke learner.lora.rank=2 learner.lora.dora=true learner.zero_stage=3 | dora=true: | zero_stage=2
run smoke learner.lora.rank=2 learner.lora.target_modules=[query] | learner.lora.target_modules | q_proj
run smoke teacher.place=learner | teacher.place=learner | learner.lora.rank=0 | set learner.lora.rank=16
run smoke teacher.place=learner learner.lora.rank=2 teacher.path=other | teacher.path=other | set teacher.path=null
run smoke teacher.place=learner learner.lora.rank=2 teacher.actors=2 | teacher.actors=2 | no teacher actors
run smoke teacher.place=learner learner.lora.rank=2 teacher.max_restarts=1 | teacher.max_restarts=1
run smoke teacher.place=learner learner.lora.rank=2 learner.zero_stage=1 model.dtype=float16 | teacher.place=learner
    | set model.dtype=bfloat16
run smoke teacher.place=learner learner.lora.rank=2 run.baselines=[opd] run.overrides.opd.learner.lora.rank=0
    | baseline opd: teacher.place=learner
run smoke learner.lora.base=4bit | learner.lora.base=4bit: learner.lora.rank=0 | set learner.lora.rank=16
run smoke learner.lora.rank=2 learner.lora.base=4bit learner.lora.dora=true | set learner.lora.dora=false
run smoke learner.lora.rank=2 learner.lora.base=4bit learner.zero_stage=3 | learner.lora.base=4bit
    | set learner.zero_stage=2
run smoke learner.optimizer=paged | learner.optimizer=paged | learner.num_gpus=0 | set learner.optimizer=
run smoke learner.liger=true | learner.liger=true | learner.num_gpus=0 | set learner.liger=false
run smoke learner.num_workers=2 learner.num_gpus=0.5 | learner.num_gpus=0.5 | set learner.num_gpus=0.6
run smoke learner.offload=[weights] | learner.offload | some of optimizer, parameters, activations
run smoke learner.offload=[optimizer] learner.zero_stage=2 learner.optimizer=adamw_8bit | learner.offload=[optimizer]
    | set learner.optimizer=adamw
run smoke learner.offload=[optimizer] learner.zero_stage=1 | learner.zero_stage=1 | set learner.zero_stage=2
run smoke learner.offload=[optimizer,parameters] learner.zero_stage=2 | learner.offload=[optimizer,parameters]
    | learner.zero_stage=2; set it to 3
run smoke learner.offload=[parameters] learner.zero_stage=3 | learner.offload=[parameters] | add optimizer
run smoke learner.offload=[activations] | set learner.gradient_checkpointing=true
run smoke learner.zero_stage=5 | learner.zero_stage=5 | 0, 1, 2 or 3
run smoke refine.tau=1.5 | refine.tau=1.5 | between 0 and 1
run smoke distill.temperature=0 | distill.temperature=0 | greater than 0
run smoke distill.top_k=0 | distill.top_k=0 | at least 1
run smoke learner.global_batch_size=4 learner.num_workers=3 | learner.global_batch_size=4 | learner.num_workers=3 | 6 is
run smoke run.baselines=[sft,stf] | no method stf | did you mean
run smoke run.overrides.opt.learner.lr=1 | run.overrides.opt | no such method | opd
run smoke distill.rehearsal.weight=0 | distill.rehearsal.weight=0 | greater than 0
run smoke distill.rehearsal.rows=1 distill.rehearsal.kind=replay | distill.rehearsal.kind=replay
    | not distill.method=raft | set distill.rehearsal.kind=rollout, or distill.method=sft
train sft distill.rehearsal.rows=1 distill.rehearsal.kind=replay model.thinking=true data.train=x.jsonl
    | distill.rehearsal.kind=replay: keeps answers without what the model thinks | set distill.rehearsal.kind=rollout
run smoke distill.off_policy=true | distill.off_policy=true | not distill.method=raft
run smoke distill.damping.rank=8 | distill.damping.rank=8
run smoke distill.neighbours.rows=2 | distill.neighbours.rows=2
run smoke distill.rewordings=2 distill.reworder=nobody | distill.reworder=nobody
train sft distill.rehearsal.rows=1 distill.rehearsal.kind=replay_kl sync.in_flight=true data.train=x.jsonl
    | sync.in_flight=true: no engine takes up weights
run smoke distill.balance=budget | distill.balance=budget | ema
run smoke learner.lr=0x_ | learner.lr=0x_: invalid literal
run smoke distill.drift_budget=0.02 | distill.drift_budget | removed | distill.rehearsal.max_drift
run smoke distill.rehearsal.rows=9 distill.rehearsal.count=8 | distill.rehearsal.count=8 | distill.rehearsal.rows=9
run smoke distill.rehearsal.rows=1 distill.rehearsal.prompts='' | distill.rehearsal.prompts is empty | self
run smoke teacher.reference_dropout=0.5 teacher.path=./other | teacher.path=./other | teacher.reference_dropout=0.0
run smoke distill.divergence=sampled distill.tail_bucket=true | distill.tail_bucket=true | has no top K
run smoke distill.divergence=sampled distill.method=opd distill.off_policy=true | needs sampled responses
run smoke teacher.engine=vllm teacher.path=http://127.0.0.1:9/v1 | teacher.engine=vllm | has its own engine
run smoke teacher.api_key_env=MY_KEY | teacher.api_key_env=MY_KEY | name its URL in teacher.path
run smoke data.domains.a.test=a.csv data.domains.b.train=b.csv | data.domains.a.train is missing
run smoke data.domains.a.train=a.csv data.train=b.csv | data.train: data.domains names the training rows
run smoke data.domains.a.train=a.csv data.domains.a.share=0.4 | their shares add up to 0.4
run smoke distill.method=sft run.baselines=[] distill.rehearsal.rows=2 rollout.batch_rows=3 | rollout.batch_rows=3
    | distill.rehearsal.rows=2
run smoke refine.judges=[keyfacts] | refine.judges | key_facts
run sft data.train=good.jsonl run.baselines=[raft] run.overrides.raft.teacher.template=nope | teacher.template=nope
    | no such prompt file
run smoke rollout.tensor_parallel=2 | rollout.num_gpus=2
run smoke sync.backend=nccl | sync.backend=nccl | learner.num_gpus=0 | sync.backend=object_store
run smoke sync.in_flight=true | sync.in_flight=true | sync.max_staleness of 1 or more
run smoke sync.backend=ipc learner.num_gpus=0.5 | sync.backend=ipc | rollout.num_gpus=0
run single_gpu data.train=good.jsonl sync.backend=nccl | learner.num_gpus=0.6 is a shared GPU | ipc
run cluster data.train=good.jsonl sync.backend=ipc | sync.backend=ipc | do not fit on one GPU | nccl
run single_gpu data.train=good.jsonl sync.backend=ipc rollout.actors=2 rollout.num_gpus=0.3
    | sync.backend=ipc: every rollout actor must be on a learner's GPU, and 1 have room there
run smoke sync.adapter=hot | sync.adapter=hot: learner.lora.rank=0 | sync.adapter=merged
run smoke sync.adapter=hot learner.lora.rank=513 | up to rank 512 | learner.lora.rank=513
run smoke sync.adapter=hot learner.lora.rank=4 learner.lora.dora=true | no DoRA | learner.lora.dora=false
run single_gpu data.train=good.jsonl sync.adapter=hot learner.lora.rank=4 sync.backend=ipc
    | sync.adapter=hot: sync.backend=ipc | sync.adapter=merged
run single_gpu data.train=good.jsonl sync.adapter=hot learner.lora.rank=4 model.dtype=float32
    | sync.adapter=hot: on GPUs | model.dtype=bfloat16 (float16 before Ampere)
train opd distill.off_policy=true sync.adapter=hot learner.lora.rank=4 data.train=good.jsonl
    | sync.adapter=hot: no engine takes up weights
run smoke rollout.sleep_mode=true sync.max_staleness=1 | rollout.sleep_mode=true: sync.max_staleness=1 | set it to 0
run gpu_80gb data.train=good.jsonl rollout.sleep_mode=true sync.backend=ipc | rollout.sleep_mode=true: sync.backend=ipc
    | set sync.backend=object_store
run smoke rollout.sleep_mode=true rollout.min_actors=1 rollout.max_actors=2 | rollout.sleep_mode=true
    | rollout.max_actors=2
run smoke rollout.min_actors=1 | rollout.max_actors is missing | rollout.min_actors is set
run smoke rollout.min_actors=2 rollout.max_actors=4 | rollout.actors=1 | between rollout.min_actors=2
run smoke rollout.batch_rows=5 | rollout.batch_rows=5 | no more than learner.global_batch_size=4 rows
run smoke run.local_cpus=1 | run.local_cpus=1 | the roles ask for 4 CPUs
run smoke data.train=${nope} | data.train | nope
run smoke run.dir=${oc.env:HOME/x | run.dir=${oc.env:HOME/x:
run smoke run.baselines=[sft | not valid YAML
run smoke nonsense | nonsense: not an override | key=value
run smoke good.jsonl | good.jsonl: not an override; write key=value, such as data.train=good.jsonl
run learner.lr=1 | name a preset or YAML file before the overrides
run raft | data.train is missing | data.train=FILE
run raft data.train=good.jsonl data.test=good.jsonl | these are the training rows
run smok | no preset is called smok | did you mean smoke?
run ./nope.yaml | nope.yaml: no such config file
run runs/nope --resume | runs/nope: no such config file or run folder
run empty_folder | a folder without a config.yaml
run syntax.yaml | syntax.yaml: not valid YAML | line 3
run tab.yaml | tab.yaml: not valid YAML | a tab | line 2
run dotted.yaml | dotted.yaml: line 2: a key stands inside its section | `learner: {lr: 1e-4}`
run list.yaml | list.yaml: must hold sections
run twice.yaml | twice.yaml | lr
run unknown.yaml | unknown.yaml: unknown key learner.learning_rate
run orphan.yaml | orphan.yaml: extends | did you mean smoke?
run smoke --run-dir used | run.dir=used | --resume | --run-dir
run smoke --run-dir s3://bucket/run | run.dir=s3://bucket/run: takes a folder | run.storage
run smoke --run-dir good.jsonl | cannot write there (Not a directory)
run smoke --run-dir good.jsonl/run | cannot write there
run smoke --run-dir /proc/run | cannot write there
run smoke run.storage='' | run.storage is empty | run.storage=null
run smoke run.storage=abs://c@account/raft | no file system abs | did you mean abfs?
run smoke run.storage=file://raft | run.storage=file://raft | file:///FOLDER
run smoke run.storage=s3://[bucket]/raft | run.storage=s3://[bucket]/raft | s3://my-bucket/runs
run smoke run.storage=s3:///raft | run.storage=s3:///raft | s3://BUCKET/FOLDER
run smoke run.storage=good.jsonl/raft | run.storage=good.jsonl/raft | cannot write there
run smoke run.storage=file:///proc/raft | run.storage=file:///proc/raft | cannot write there
train smoke --run-dir used --resume | run.dir=used: holds files, but no run to resume
eval smoke eval.temperature=-1 | eval.temperature=-1 | between 0 and 2
run smoke rollout.temperature=3 | rollout.temperature=3 | between 0 and 2
eval smoke eval.judges=[slf] | eval.judges=slf: unknown name | did you mean self?
eval smoke eval.judges=[exact] | eval.judges=exact: unknown name | refine.models
eval smoke eval.judges=[self,self] | eval.judges | named twice
eval smoke eval.judges=[self] eval.open_prompt=rewrite | eval.open_prompt=rewrite | lacks {candidate}
eval smoke eval.judges=[self] data.test=null | there is nothing to judge | data.test or eval.open
eval smoke eval.domain_metric=judged | eval.domain_metric=judged | eval.judges names nobody
eval smoke eval.open=good.jsonl | eval.open=good.jsonl | eval.judges names nobody
run smoke eval.keep=best | eval.keep=best: nothing is evaluated while a method trains; set eval.every
run smoke eval.patience=2 | eval.patience=2: nothing is evaluated
run smoke eval.max_drift=0.1 | eval.max_drift=0.1: nothing is evaluated
run smoke eval.validation=a.jsonl | eval.validation=a.jsonl: nothing is evaluated
run smoke eval.every=5 eval.max_drift=0.1 | eval.max_drift=0.1: decides nothing; set eval.keep=best
run smoke eval.every=5 eval.domain_metric=letter | eval.domain_metric=letter: is not taken while
run smoke eval.every=5 data.train=q.jsonl eval.validation=q.jsonl | eval.validation=q.jsonl: these are the training rows
run smoke eval.every=5 data.test=q.jsonl eval.validation=q.jsonl | eval.validation=q.jsonl: these are the test
eval smoke eval.judges=[self] eval.judge_max_new_tokens=512 | eval.judge_max_new_tokens=512 | model.context
run judged.yaml | refine.models.big.api_key_env | NO_SUCH_KEY is not set
run judged.yaml eval.enabled=false refine.rewriter=big | refine.models.big.api_key_env | is not set
report none | none: no such run folder
status none | none: no such run folder
scale none --rollouts 2 | none: no such run folder
run smoke model.date=31.1.2026 | model.date=31.1.2026 | 2026-01-31
show-prompts smoke data.max_prompt=0 | data.max_prompt=0 | at least 1
run smoke learner.max_steps=5 learner.warmup_steps=5 | learner.warmup_steps=5: the warm-up would never end
run smoke data.columns.answer=q data.columns.prompt=q | data.columns.prompt is the same
run smoke run.dir= | run.dir
run smoke rollout.num_gpus=1.5 | whole unless between 0.0001 and 1
run smoke rollout.top_p=0 | greater than 0 and at most 1
run smoke run.local_cpus=4 run.ray_address=auto | leave one of them out
run smoke run.overrides.raft.learner.lr=1 | run.overrides.raft: is distill.method | set run.overrides.raft=null
run smoke run.overrides.opd.learner.lrr=1 | run.overrides.opd: unknown key learner.lrr;
run smoke run.overrides.sft.learner.lr=-1 | learner.lr=-1.0: must be greater than 0
run smoke run.overrides.sft.data.limit=3 | run.overrides.sft.data: cannot differ
run smoke run.overrides.sft.distill.method=opd | distill.method: cannot differ
run smoke run.overrides.sft=5 | must hold sections
run smoke run.overrides.sft.distill=5 | run.overrides.sft: must hold sections
run number.yaml | number.yaml: run.dir=20261220: takes text (a number in quotes)
doctor smoke --model ./none | --model ./none | set model.path=./none
doctor --gpu-gib 80 | --gpu-gib 80 | goes with a CONFIG
doctor --gpus 8x80 | --gpus 8x80 | goes with a CONFIG
doctor smoke --gpus 8xH100 | --gpus 8xH100 | such as 8x80
doctor smoke --gpus 0x80 | --gpus 0x80 | such as 8x80
doctor smoke --gpus 8x80 --gpu-gib 80 | --gpu-gib 80 | leave one of them out
show-config smoke --memory nan | --memory nan | such as 64
doctor smoke learner.lora.rank=2 learner.lora.target_modules=[query] | it has down_proj
doctor smoke rollout.kv_cache_gib=100000 | the rollout engine does not fit
    | lower rollout.kv_cache_gib=100000 or rollout.actors
eval smoke --base random:tiny | --base random:tiny: goes with a model, and smoke is a config
eval random:tiny --model ./tuned | --model ./tuned: goes with a config, and random:tiny is a model
eval random:tiny model.path=./base | model.path: would be measured in place of random:tiny | --base
eval compared | compared: is a comparison | such as compared/methods/sft/seed0
export compared out --format adapter | compared: is a comparison | such as compared/methods/sft/seed0
compare baselines learner.lr=1e-3 | learner.lr: compare.grid names its values | compare.grid={}
run smoke distill.method=sft distill.rehearsal.rows=2 run.baselines=[sft] | run.baselines: sft is distill.method as well
eval random:small | model.path=random:small: unknown built-in model
eval smoke eval.mmlu=folder | unknown key eval.mmlu | it was removed | eval.tasks=[mmlu]
"""
"""What is wrong with the config alone."""

BAD_INPUTS = """
train smoke data.train=none.jsonl | data.train=none.jsonl | no such file
train smoke data.train=[good.jsonl,rows.csv] | line 2 of rows.csv: has 3 fields
train smoke data.train=long.jsonl | line 2 | tokens
refine smoke data.train=long.jsonl | line 2 | tokens
train smoke data.train=domain:chemisty | domain:chemisty | did you mean domain:chemistry?
run smoke data.train=good.jsonl data.test=empty.jsonl | data.test=empty.jsonl | empty
train smoke data.train=good.jsonl model.path=./none | model.path=./none | no such folder
train smoke data.train=good.jsonl model.path=./empty_folder | ./empty_folder | no config.json
train smoke data.train=good.jsonl model.path=./no_template | ./no_template | no default chat template
train smoke data.train=good.jsonl model.path=./pickled | ./pickled | model.allow_pickle=true
train smoke data.train=good.jsonl model.adapter=./none | model.adapter=./none | no such folder
train smoke data.train=good.jsonl model.adapter=./pickled | model.adapter=./pickled | a peft adapter
train smoke distill.rehearsal.rows=1 distill.rehearsal.prompts=good.jsonl | distill.rehearsal.prompts=good.jsonl
    | prompts that can be used, fewer than distill.rehearsal.count=1000; lower that
train smoke distill.rehearsal.rows=1 distill.rehearsal.prompts=broken.jsonl | distill.rehearsal.prompts=broken.jsonl
    | line 2 | data.on_bad_row=skip
train smoke data.train=good.jsonl | line 1: no fused answer; have `raft-ray run` | distill.target=gold
run smoke data.train=good.jsonl data.test=null refine.enabled=false | line 1: no fused answer | refine.enabled=true
train smoke data.train=good.jsonl model.path=random:huge | random:huge | random:tiny
run smoke rollout.max_new_tokens=512 | rollout.max_new_tokens=512: leaves no room | a context of 512; lower it
doctor smoke rollout.max_new_tokens=512 | rollout.max_new_tokens=512: leaves no room
run smoke distill.rehearsal.rows=1 distill.rehearsal.max_new_tokens=512 | distill.rehearsal.max_new_tokens=512: leaves
eval smoke eval.judges=[self] eval.open=good.jsonl | eval.open_max_new_tokens=512: leaves no room
eval smoke model.context=null eval.ifeval_max_new_tokens=512 | eval.ifeval_max_new_tokens=512: leaves no room
train smoke data.train=good.jsonl model.context=4096 | model.context=4096 | at most 512
train smoke data.train=good.jsonl teacher.path=./short_context | model.context=512: ./short_context reads at most 128
train smoke data.train=good.jsonl teacher.path=./short_context model.context=null eval.enabled=false
    | teacher.path=./short_context: reads at most 128 tokens | set model.context=128
train smoke data.train=good.jsonl teacher.path=./other_vocabulary | ./other_vocabulary | vocabulary
eval smoke eval.judges=[self] eval.open=broken.jsonl eval.open_max_new_tokens=9 | line 2 | not JSON
eval judged_here.yaml | refine.models.near.path=./none | no such folder
eval ./empty_folder | ./empty_folder | holds no model (config.json), adapter (adapter_config.json) or run
run smoke model.path=./compared | no config.json there; a run's trained model is in its folder compared/model
eval smoke --model ./none | ./none | no such folder
eval smoke --model ./torn | torn/model.safetensors | not a readable safetensors file
eval smoke --model ./pickled | ./pickled | model.allow_pickle=true
show-prompts smoke --row 100000 | 100000
"""
"""What is wrong with data or model, found before Ray starts; `tests/unit/data/` has all that may be wrong with rows."""


def cases(table: str) -> list[tuple[str, list[str]]]:
    """Each command of a table, and its pieces."""
    lines = [[" ".join(part.split()) for part in line.split("|")] for line in re.split(r"\n(?! )", table.strip())]
    return [(command, pieces) for command, *pieces in lines]


def assert_refused(command: str, pieces: Iterable[str]) -> None:
    result = CliRunner().invoke(cli.app, command.split())

    assert result.exit_code == 2, (result.output, result.exception)
    (line,) = result.stderr.strip().splitlines()
    assert line.startswith("error: ")
    for piece in pieces:
        assert piece in line
    assert "Traceback" not in result.output


@pytest.mark.parametrize(("command", "pieces"), cases(BAD_CONFIGS))
def test_a_bad_config_is_refused_in_one_line(command: str, pieces: list[str], files: Path) -> None:
    assert_refused(command, pieces)


def test_a_run_folder_with_a_name_too_long_is_refused_in_one_line() -> None:
    assert_refused(f"run smoke --run-dir {'a' * 300}", ["run.dir=", "File name too long", "choose another folder"])


@pytest.mark.parametrize(
    ("keys", "package", "extra"),
    [
        ("learner.lora.base=4bit learner.lora.rank=2", "bitsandbytes", "bitsandbytes"),
        ("learner.optimizer=adamw_8bit", "bitsandbytes", "bitsandbytes"),
        ("learner.liger=true learner.num_gpus=1", "liger_kernel", "liger"),
    ],
)
def test_a_package_that_a_key_needs_and_is_not_there_is_named(
    keys: str, package: str, extra: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raft_ray.checks.config_checks.find_spec", lambda _: None)

    missing = f"{keys.split()[0]}: the package {package} is not"
    assert_refused(f"train smoke {keys}", [missing, f"'raft-ray[{extra}]', or set"])


def test_engines_without_a_gpu_are_refused_where_vllm_computes_on_gpus_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raft_ray.checks.config_checks.version", lambda _: "0.32.0")
    assert_refused("run smoke", ["rollout.num_gpus=0: the vllm", "set rollout.num_gpus=0.4"])


def test_engines_are_refused_in_a_locale_without_utf_8(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.getfilesystemencoding", lambda: "ascii")
    assert_refused("run smoke", ["rollout: vLLM needs UTF-8, and the locale has ascii", "export PYTHONUTF8=1"])
    assert "export PYTHONUTF8=1" in [finding.fix for finding in doctor.examine() if finding.status == "fail"]


def test_engines_on_the_cpu_are_refused_without_libnuma(monkeypatch: pytest.MonkeyPatch) -> None:
    load = ctypes.CDLL
    monkeypatch.setattr("ctypes.CDLL", lambda name, *a, **k: load(name and name.replace("numa", "none"), *a, **k))
    assert_refused("run smoke", ["rollout: vLLM cannot start without libnuma", "install libnuma1"])
    assert doctor._vllm().status == "fail"


@pytest.mark.parametrize(("command", "pieces"), cases(BAD_INPUTS))
def test_bad_data_or_a_bad_model_is_refused_in_one_line_before_ray_starts(
    command: str, pieces: list[str], files: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def must_not_run(*_: object) -> None:
        raise AssertionError("Ray was about to start")

    monkeypatch.setattr("actors.runtime.cluster.start", must_not_run)

    # The preset has hundreds of test questions, which every case would read.
    assert_refused(command.replace(" smoke ", " smoke data.test=domain:chemistry:4 "), pieces)
