"""Sections that all methods of a run share: `run`, `model`, `data` and `eval`; and `compare`."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from raft_ray.config.kinds import (
    EntryName,
    Fraction,
    NonNegativeInt,
    OpenFraction,
    PositiveFloat,
    PositiveInt,
    SamplingTemperature,
    Seed,
)

DEFAULT_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
"""An instruction model that two CPU cores can train: 270 MB, Apache-2.0."""
SMALL_MODEL = "ibm-granite/granite-4.0-350m"
"""The model that the preset `auto` takes on a CPU or a small GPU: 700 MB, Apache-2.0."""
GPU_MODEL = "HuggingFaceTB/SmolLM3-3B"
"""The model that the preset `auto` takes on a GPU of 16 GB or more: 6 GB, Apache-2.0."""
DEFAULT_NLI_MODEL = "MoritzLaurer/DeBERTa-v3-base-mnli-fever-anli"
"""A natural language inference model for English: 370 MB, MIT. Smaller ones refuse most faithful rewrites of a
paragraph, and accept an answer's words in a sentence about something else."""


class Dtype(StrEnum):
    """Precision (`model.dtype`)."""

    auto = "auto"
    """bfloat16 on GPUs (from Ampere on) and CPUs that compute in it, else float32; decided when the config is read."""
    bfloat16 = "bfloat16"
    float16 = "float16"
    float32 = "float32"


class OnBadRow(StrEnum):
    """What happens when a data file has rows that cannot be used (`data.on_bad_row`)."""

    error = "error"
    """Stop before anything starts, listing the bad rows with their line numbers."""
    skip = "skip"
    """Leave them out, and list them in the log and in `bad_rows.jsonl` of the run folder. A row whose fused answer or
    rewrite does not fit, which is known after stage 1, trains on its gold answer and is listed in `gold_rows.jsonl`."""


class Tracker(StrEnum):
    """Where the metrics of a training are shown (`run.trackers`)."""

    tensorboard = "tensorboard"
    wandb = "wandb"
    mlflow = "mlflow"
    trackio = "trackio"
    swanlab = "swanlab"


@dataclass
class RunConfig:
    """Section `run`: the run's folder, seed, cluster, baselines and trackers."""

    dir: str = "runs/raft"
    """The run folder. Must be new or empty, unless a run there is resumed."""
    seed: Seed = 0
    """Seeds the order of rows, sampling and evaluation subsets."""
    resume: bool = False
    """Go on with the run in `run.dir`, from its last checkpoint; begin it where there is none (`--resume`)."""
    allow_changes: bool = False
    """Allow resuming although keys that affect the model, such as `learner.lr`, have changed. Each change is printed
    and logged in `events.jsonl`. Keys on which the checkpoint's state depends, such as `learner.beta2`, can never
    change."""
    storage: str | None = None
    """Where checkpoints go: a folder or URI (`s3://`, `gs://`, `abfs://`, `hdfs://`, `file:///`) that every learner's
    node reaches, and that runs may share; null takes the run folder."""
    trackers: list[Tracker] = field(default_factory=lambda: [Tracker.tensorboard])
    """Where `metrics.jsonl` is shown as it grows; all but `tensorboard` are extras of the package (`pip install
    'raft-ray[wandb]'`). Keys, servers and offline modes come from the trackers' own logins (`wandb login`) and
    environment variables, such as `WANDB_API_KEY` or `WANDB_MODE=offline`."""
    baselines: list[str] = field(default_factory=list)
    """Other methods than `distill.method` that `run` trains on the same data, for the report, such as `[sft]`."""
    overrides: dict[str, Any] = field(default_factory=dict)
    """Config overrides for each baseline, by method: `{sft: {learner: {lr: 1e-4}}}`. Entries for other methods are kept
    but have no effect."""
    ray_address: str | None = None
    """Cluster to join (`auto`, `HOST:6379`); null joins the job's own cluster, or starts a local Ray outside a job."""
    wait_for_nodes: bool = False
    """Wait for an autoscaler to add missing nodes. If false, a run that does not fit the cluster is refused."""
    local_cpus: PositiveInt | None = None
    """Logical CPUs of a local Ray; null takes as many as training asks for, and at least the machine's cores."""
    auto: list[str] = field(default_factory=list)
    """The keys whose values are chosen from the data, the model and the machine when the run starts; each preset
    lists its own. A key that you set is not chosen. The run's `config.yaml` stores the chosen values."""
    earlier: str | None = None
    """The folder of a run whose rows are rehearsed and measured while its model learns more. `--from RUN` sets this key
    together with `model.path` and `eval.base`."""


@dataclass
class ModelConfig:
    """Section `model`: the original model, and how it is loaded."""

    path: str = DEFAULT_MODEL
    """A Hugging Face folder or name, or `random:tiny`, which has two random layers and needs no download. The preset
    `auto` chooses a model that suits the machine."""
    revision: str | None = None
    """Branch, tag or commit of a `model.path` on the hub, as in `model.path=owner/name@v1`; null takes main. Every key
    that takes a hub name accepts the `@` suffix. A run notes the commit, and a resumed one keeps it."""
    adapter: str | None = None
    """A peft LoRA folder on `model.path`, to continue from. Base and adapter together are then the original model, with
    the tokenizer and chat template beside the adapter, if any. With `learner.lora.rank` at the adapter's rank the same
    A and B train on, and keys of `learner.lora` left at their defaults are the adapter's; with 0 it is merged and all
    weights train. A `model.path` that is such a folder means the base that it names, with it. Merged models are kept in
    `~/.cache/raft-ray/models`."""
    dtype: Dtype = Dtype.bfloat16
    """The precision of rollout and teacher weights; the learner computes in it, with master weights in float32."""
    context: PositiveInt | None = None
    """The most tokens of a prompt and its response. The presets fit it to your rows (`run.auto`), and otherwise null
    takes the model's own limit."""
    thinking: bool = False
    """The model thinks before it answers, where its chat template knows that choice: in rollouts, teacher, stage 1 and
    evaluation, and by default once it is exported. What it thought is never scored. Rows without thinking train an
    empty block."""
    date: str | None = None
    """The date that chat templates print, YYYY-MM-DD. Null takes the day on which the config is read; a resumed run
    keeps its own."""
    trust_remote_code: bool = False
    """Run Python code that the model folder brings along."""
    allow_pickle: bool = False
    """Load `.bin`/`.pt` weights, which can run code when they are opened; off: safetensors only."""


@dataclass
class ColumnsConfig:
    """What the fields of a row are called. A dot leads into an object: `answer.value`."""

    prompt: str | None = None
    """The question, or the chat before the answer; null reads `prompt`, `question`, `instruction` or the like."""
    input: str | None = None
    """The field whose text or texts are appended to the question after a blank line; null reads `context`, or the
    `input` of an `instruction`."""
    answer: str | None = None
    """The gold answer; null reads `answer`, `output`, `completion` or the like, or the first of `answers`."""
    answers: str = "answers"
    """Optional list of answers that all count as right in the evaluation."""
    choices: str | list[str] = "choices"
    """Choices, or a list of the fields with one each. The answer is the text, letter or number (from 0 on) of one."""
    messages: str | None = None
    """A chat that ends with the answer, unless `answer` names one; null reads `messages` or `conversation(s)`."""
    reasoning: str | None = None
    """The reasoning before the answer, which `model.thinking` trains on as thinking; null reads `reasoning_content`."""
    teacher_context: str | None = None
    """A text that only the teacher reads, in the place of the answer, such as the passage that a question is about;
    null reads `teacher_context`, `privileged_context` or `teacher_prompt`."""


@dataclass
class DocumentsConfig:
    """How the documents among `data.train` become questions and answers."""

    questions: PositiveInt = 20
    """The questions that are sampled for each 100 words. Those that fail a check or repeat another are dropped, and a
    sentence that is left with fewer than three gets more."""
    writer: str = "self"
    """The model that writes the questions: `self` is the original one, and a name in `refine.models` is a
    larger model or an endpoint."""


class Turns(StrEnum):
    """Which replies of a chat become examples (`data.turns`). A `weight` of 0 on a message leaves it out."""

    all = "all"
    """Every assistant turn, with the chat before it as its prompt. The turns of a chat are trained in the same step."""
    last = "last"
    """Only the last one."""


class Teaches(StrEnum):
    """What the training rows teach (`data.teaches`). The preset `auto` fits its recipe and its test to this."""

    auto = "auto"
    """The preset `auto` decides from the questions and answers. Other presets leave it open."""
    knowledge = "knowledge"
    """The rows' own content, which will be asked for again in other words."""
    skill = "skill"
    """A task that will be applied to new inputs, such as classifying, translating or answering from a passage."""


@dataclass
class DomainConfig:
    """One of several domains that a run trains together."""

    train: str | None = None
    """Its training rows, from a source as in `data.train`. It is required."""
    test: str | None = None
    """Its test questions, which get a line of their own in the report."""
    share: OpenFraction | None = None
    """Its share of each step's rows. Domains without one divide the rest by their numbers of rows."""
    teacher: str | None = None
    """Its own teacher, as in `teacher.path`. Null takes the run's."""
    api_key_env: str | None = None
    """The environment variable that holds the key of its teacher's server."""


@dataclass
class DataConfig:
    """Section `data`: where training rows and test questions come from."""

    train: str | list[str] = "???"
    """A file (`.jsonl`, `.json`, `.csv`, `.tsv`, also `.gz` or `.zst`; `.parquet`, `.arrow`), a glob, a folder, a
    Hugging Face data set (`owner/name` or `owner/name:configuration`), `domain:NAME` or `domain:NAME:COUNT` (chemistry,
    geography), or a list of these. A refined file or folder trains as it is. A workbook is `FILE.xlsx` or
    `FILE.xlsx#SHEET`. For documents (Markdown, text, HTML, PDF, Office files, or a table of texts), a model writes the
    rows first."""
    test: str | list[str] | None = None
    """The domain's test questions, in the same formats. Each source of a list also gets its own line in the report.
    With null, `eval.table_rows` of the training rows are asked."""
    domains: dict[EntryName, DomainConfig] = field(default_factory=dict)
    """[Several domains](data.md#several-domains) by name, in the place of `data.train` and `data.test`."""
    columns: ColumnsConfig = field(default_factory=ColumnsConfig)
    train_split: str = "train"
    """Split of a Hugging Face dataset."""
    test_split: str = "test"
    """The split of `data.test`, where that is a data set or a folder."""
    streaming: bool = False
    """Read a Hugging Face data set over the network as it is needed, without a copy in the cache of `datasets`."""
    on_bad_row: OnBadRow = OnBadRow.error
    max_prompt: PositiveInt = 1024
    """A longer prompt (chat template included) is a bad row."""
    max_answer: PositiveInt = 1024
    """A row with a longer answer, among `answers` and `choices` too, is a bad row."""
    limit: PositiveInt | None = None
    """Take only the first examples of the training set, or of each of `data.domains`."""
    turns: Turns = Turns.all
    system: str | None = None
    """A system prompt, as text or as the path of a file, for the training, validation and test rows that have none."""
    encoding: str | None = None
    """The encoding of text files that are not in UTF-8, such as `cp1251`; null recognises tables in Windows-1252."""
    teaches: Teaches = Teaches.auto
    documents: DocumentsConfig = field(default_factory=DocumentsConfig)
    language: str | None = None
    """The language of the training rows as an ISO 639 code, such as `en` or `de`. Null decides it from the words that
    are not names."""
    train_every_label: bool = True
    """A skill's test and validation never take the last row of a label, or a fact that stands among the examples."""

    @property
    def sources(self) -> list[str]:
        """The sources in `train`, always as a list."""
        return self.train if isinstance(self.train, list) else [self.train]

    @property
    def test_sources(self) -> list[str]:
        """The sources in `test`, always as a list."""
        return [self.test] if isinstance(self.test, str) else self.test or []

    def domain_sources(self, split: str) -> dict[str, str]:
        """Returns the `train` or `test` source of each domain that has one, by the domain's name."""
        return {name: source for name, domain in self.domains.items() if (source := getattr(domain, split))}


class DomainMetric(StrEnum):
    """Which measure is called domain accuracy (`eval.domain_metric`); all that apply are in `eval.json`."""

    auto = "auto"
    """`choice` where every test row names choices, `entailment` where the NLI model reads the answers, else
    `contains`."""
    contains = "contains"
    """The response contains one of the right answers. No model is asked."""
    exact = "exact"
    """The response is one of the right answers, apart from case, punctuation and articles."""
    choice = "choice"
    """The right choice is the most likely beginning of a response; where one choice begins with another (`1`, `10`),
    the most likely whole response."""
    letter = "letter"
    """The letter of the right choice is the most likely response to the question with lettered choices."""
    judged = "judged"
    """More than half of `eval.judges` say that the response is right."""
    entailment = "entailment"
    """The response plainly matches a right answer, or the NLI model (`eval.entailment_model`) finds that it gives one.
    Labels, code and languages that the model does not read are graded by `contains`."""
    math = "math"
    """The response's final result equals a right answer by computer algebra (`pip install 'raft-ray[math]'`)."""


class Keep(StrEnum):
    """Which weights of a training become its model (`eval.keep`)."""

    last = "last"
    best = "best"
    """The weights that validate best (`eval.best_by`) within `eval.max_drift`. The earliest win a tie. If
    their accuracy is clearly below the original model's, the run keeps the original weights and its verdict is red."""


class BestBy(StrEnum):
    """The measure that is taken of the validation rows while a method trains (`eval.best_by`)."""

    accuracy = "accuracy"
    """The share of right answers among those that the model writes, or their text score (such as chrF) where the
    final evaluation would take one."""
    loss = "loss"
    """The cross-entropy of the gold answers, which is much faster. IFEval and the length of answers are left out, and
    drift is measured on a few short answers unless `eval.max_drift` is set."""


@dataclass
class EvalConfig:
    """Section `eval`: what is measured after a training, and during it."""

    enabled: bool = True
    """Off: `raft-ray run` ends without an evaluation; `raft-ray eval RUN` can take it later."""
    domain_rows: PositiveInt | None = None
    """Test questions at most (a seeded subset), of each domain if there are several; null takes all."""
    domain_max_new_tokens: PositiveInt = 64
    """The first token limit of an answer. While more than a tenth of a model's answers are cut off, they are written
    again with four times the room, at most twice and up to 1,024 tokens or twice this limit."""
    domain_metric: DomainMetric = DomainMetric.auto
    ifeval_rows: NonNegativeInt | None = None
    """IFEval prompts (a seeded subset); null takes all 541, 0 leaves IFEval out."""
    ifeval_max_new_tokens: PositiveInt = 512
    """The token limit of an answer to IFEval."""
    ifeval_samples: PositiveInt = 1
    """Answers to each IFEval prompt, whose mean counts. Several are sampled, each with its own seed, at
    `eval.temperature`, or at 0.7 where that is 0."""
    tasks: list[str] = field(default_factory=list)
    """[Tasks of lm-eval](report.md#benchmarks) that every model takes, such as `[gsm8k,mmlu]`: names of tasks and
    groups, or YAML files. They need `pip install 'raft-ray[tasks]'`."""
    task_rows: PositiveInt | None = None
    """Take only the first questions of each task, and of each task of a group, as lm-eval's `--limit` does."""
    task_shots: NonNegativeInt | None = None
    """The number of solved examples before each question. Null takes each task's own."""
    task_chat: bool = False
    """Ask the tasks in the model's chat template, as lm-eval's `--apply_chat_template` does."""
    general: str | None = None
    """Prompts for response length and drift: a file with `prompt` fields; null takes the 60 that are shipped."""
    general_rows: PositiveInt | None = None
    """The number of general prompts that are asked."""
    general_max_new_tokens: PositiveInt = 256
    """The token limit of an answer to a general prompt."""
    judges: list[str] = field(default_factory=list)
    """Models that read the answers to domain and open questions: `self` (the original model), or names in
    `refine.models`; `[]` leaves them out."""
    judge_prompt: str = "judge_domain"
    """A prompt file for the domain's answers. Fields: `{prompt}` `{answer}` `{candidate}`."""
    judge_max_new_tokens: PositiveInt = 256
    """The token limit of a grade, with its reason and any thinking. One that is cut off counts as a failure."""
    open: str | None = None
    """Open questions that only `eval.judges` can score: a JSONL file with `prompt` and perhaps `reference`, or of
    MT-Bench's form (`turns`). `builtin` takes the 60 general prompts that are shipped, and null leaves them out."""
    open_rows: PositiveInt | None = None
    """Open questions at most (a seeded subset); null takes all."""
    open_max_new_tokens: PositiveInt = 512
    """The token limit of each turn."""
    open_prompt: str = "judge_open"
    """A prompt file for the answers to open questions. The same fields; `{prompt}` is the chat before the answer."""
    temperature: SamplingTemperature = 0.0
    """The sampling temperature of answers; 0 takes the likeliest token each time."""
    batch: PositiveInt = 64
    """About how many prompts the engine answers in one call. A GPU wants hundreds; on a CPU more than 64 want a larger
    `rollout.kv_cache_gib`."""
    samples: NonNegativeInt = 5
    """Answers of each method kept for the report."""
    every: NonNegativeInt = 0
    """Steps between evaluations while a method trains, with one more at its beginning and end; 0 makes none. Rollout
    actors answer validation questions, and the prompts of `eval.general` for drift and words."""
    validation: str | None = None
    """Validation questions: a source as `data.test` is; null holds out rows of the training set."""
    validation_rows: PositiveInt = 64
    """The number of validation questions (a seeded subset). Held-out rows and their duplicates are not trained on."""
    validation_ifeval_rows: NonNegativeInt = 64
    """IFEval prompts that are asked while a method trains (a seeded subset); 0 leaves them out."""
    keep: Keep = Keep.last
    """Which weights become the model: the `last`, or the `best` of the evaluations while it trained."""
    max_drift: PositiveFloat | None = None
    """Drift in nats per token up to which an evaluation can be the best. Where none is within it, the one with the
    least drift counts."""
    patience: PositiveInt | None = None
    """Stop early after this many evaluations without improvement, but not before the first right answer. Null trains to
    the end."""
    entailment_model: str | None = DEFAULT_NLI_MODEL
    """The NLI model, by name or folder, that sees the question and grades every response that is no plain match, also
    for facts kept. The default reads English; for 29 other languages the preset `auto` names
    `MoritzLaurer/mDeBERTa-v3-base-xnli-multilingual-nli-2mil7`. With null, or in a language that the model does not
    read, a response must contain the answer's words."""
    facts_rows: NonNegativeInt | None = None
    """The most questions for each of "far facts kept" and "near facts kept". Null asks all, and 0 leaves both out."""
    table_rows: NonNegativeInt = 0
    """The number of training rows that serve as test questions without `data.test`. With `data.teaches=skill` they are
    held out of the training, up to half of the table. With `knowledge` they are trained, and are asked in a new wording
    and as written."""
    best_by: BestBy = BestBy.accuracy
    base: str | None = None
    """The model against which `run` and `eval` measure drift and facts kept after the training; null takes
    `model.path`. `--from RUN` sets it to the base of the first run."""

    @property
    def needs_choices(self) -> bool:
        """Whether `domain_metric` can only grade questions that name their choices."""
        return self.domain_metric in (DomainMetric.choice, DomainMetric.letter)


@dataclass
class CompareConfig:
    """`raft-ray compare`: what is trained on the same data, and evaluated on the same questions."""

    methods: list[str] = field(default_factory=lambda: ["sft", "sdft", "opd", "fapm", "raft"])
    """Rows of the comparison: methods, `fapm` (which prunes `compare.source`), `wise` (which interpolates it with the
    original), and names that `compare.overrides` describes."""
    models: dict[str, list[str]] = field(default_factory=dict)
    """Rows that were trained elsewhere and are measured beside the others, a folder or hub name per seed:
    `{trl: [models/trl-0, models/trl-1]}`. Only models with the parameters and the vocabulary of `model.path`, and peft
    adapters of it. With no methods they are compared alone, and nothing is trained."""
    seeds: list[Seed] = field(default_factory=lambda: [0])
    """`run.seed` of each training; stage 1 and the evaluation keep the run's own."""
    overrides: dict[str, Any] = field(default_factory=dict)
    """Config overrides for each row of the comparison: `{sft: {learner: {lr: 1e-4}}, fixed: {distill: {method: raft,
    balance: fixed}}}`. A row with keys of `refine` gets refined rows of its own; what models wrote before is not asked
    for again."""
    grid: dict[str, Any] = field(default_factory=dict)
    """A hyperparameter grid, such as `{learner.lr: [1e-4, 2e-4]}`, for each row of the comparison that uses the key.
    All points are shown, and the best on the validation questions represents the row."""
    grid_seeds: PositiveInt | None = None
    """How many of the seeds train the whole grid; the others train each row's chosen point alone. Null: all."""
    validation: OpenFraction = 0.5
    """The share of the test questions used to choose grid values. Reported scores use the remaining questions."""
    source: str = "sft"
    """The row of `compare.methods` whose model `fapm` and `wise` take. Another than `sft` is named in their points:
    `of=raft`."""
    sparsity: Fraction = 0.9
    """Share of the fine-tuned weights that FAPM puts back to the original's."""
    alphas: list[Fraction] = field(default_factory=lambda: [0.25, 0.5, 0.75])
    """α of `wise` (WiSE-FT, arXiv 2109.01903), `θ = (1-α) θ_original + α θ_tuned`: each is a point, and one is chosen
    as those of `compare.grid` are."""
