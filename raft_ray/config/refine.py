"""Section `refine`: stage 1, its models and guards."""

from dataclasses import dataclass, field
from enum import StrEnum

from raft_ray.config.common import DEFAULT_NLI_MODEL
from raft_ray.config.kinds import (
    EntryName,
    Fraction,
    NonNegativeFloat,
    NonNegativeInt,
    PositiveFloat,
    PositiveInt,
    ResourceUnits,
    SamplingTemperature,
)

SELF = "self"
"""The name of the original model in a role."""
TEACHER = "teacher"
"""The name in `refine.models` that the preset `auto` gives to the model of `teacher.path`."""
FALLBACK = "refine.fallback_model"
"""The name under which that model takes the role of the rewriter. No entry of `refine.models` can have it."""


class SimilarityOn(StrEnum):
    """What the semantic filter embeds (`refine.similarity_on`)."""

    answer = "answer"
    """The answers alone (Eq. 2)."""
    question_answer = "question_answer"
    """Question and answer together: needed for terse gold answers, whose own embedding says little."""


@dataclass
class RefineModelConfig:
    """A model that stage 1 may use beside the original one: on engines here (`path`), or behind an endpoint
    (`base_url` and `model`)."""

    path: str | None = None
    """Hugging Face folder or name, as `model.path`: served by vLLM engines of this run."""
    actors: PositiveInt = 1
    """Engines of a local model."""
    num_cpus: ResourceUnits = 1.0
    num_gpus: ResourceUnits = 0.0
    """GPUs per engine, which takes nine tenths of that share of the memory."""
    tensor_parallel: PositiveInt = 1
    context: PositiveInt | None = None
    """A local model's longest prompt and answer, in tokens. With null, it is twice `model.context` and at least 8,192,
    if the model reads that many. On a CPU, the engine's KV cache grows to hold it."""
    thinking: bool = False
    """A local model thinks before it answers, as `model.thinking`."""
    base_url: str | None = None
    """An OpenAI-compatible endpoint, such as `http://localhost:8000/v1`."""
    model: str | None = None
    """The model's name at the endpoint."""
    api_key_env: str | None = None
    """The environment variable that holds the endpoint's key; the key itself stands in no config."""
    concurrency: PositiveInt = 16
    """Requests to the endpoint at the same time, of each worker of stage 1."""
    timeout: PositiveFloat = 120.0
    """Longest wait for one answer of the endpoint."""
    retries: NonNegativeInt = 5
    """Further tries after 429, 5xx, a cut connection or a time-out, with growing pauses."""
    input_cost: NonNegativeFloat = 0.0
    """Price of a million prompt tokens, in any currency: for the cost in the report."""
    output_cost: NonNegativeFloat = 0.0
    """Price of a million generated tokens."""


@dataclass
class RefineGuardsConfig:
    """The thresholds beyond which stage 1 refuses a rewrite or a fused answer, whatever its cosine to the gold
    answer."""

    repetition: Fraction = 0.25
    """Largest share of words in repeated passages of four words, on top of the gold answer's own share."""
    shortest: Fraction = 0.2
    """Least length, as a share of the gold answer's words, where that has 20 words or more."""
    longest: PositiveFloat = 5.0
    """Greatest length, as a multiple of the gold answer's words, or of 20 words where it has fewer."""
    leaks: list[str] = field(
        default_factory=lambda: [
            "reference answer",
            "reference knowledge",
            "gold answer",
            "provided answer",
            "original answer",
            "rewritten answer",
            "in my own words",
            "in your own words",
            "as an AI language model",
        ]
    )
    """Phrases that talk of the task instead of answering, unless the row has them. Words of the prompt count, too."""
    language: Fraction = 0.02
    """Least probability that a text is in a language of question or gold answer."""
    script: Fraction = 0.3
    """Largest share of letters in scripts that neither question nor gold answer uses."""


@dataclass
class RefineConfig:
    """Section `refine`: stage 1 (Eqs. 1-4)."""

    enabled: bool = True
    """Off: the data already holds the answers to train on. Methods that train on gold answers have no stage 1."""
    tau: Fraction = 0.8
    """Eq. 3: a rewrite below this cosine to the gold answer is dropped, and the row keeps the gold answer. Embedders
    have scales of their own: with `wordllama`, 0.7 keeps nearly all faithful rewrites."""
    rewriter: str = "self"
    """Who rewrites: `self` is the original model (Eq. 1), or a name in `refine.models`."""
    fuser: str = "self"
    """Who fuses gold answer and rewrite (Eq. 4): `self`, a name in `refine.models`, or `none` (the accepted rewrite is
    the fused answer)."""
    judges: list[str] = field(default_factory=lambda: ["embedding", "key_facts"])
    """Who scores candidates in [0, 1], the mean counts: `embedding`, `key_facts`, `exact`, or a model: `self`, or a
    name in `refine.models`. A function of your own is named by its import path, as in `my_judges:brief`."""
    models: dict[EntryName, RefineModelConfig] = field(default_factory=dict)
    """Models beside the original one, by names of your own, for the roles above."""
    embedder: str = "wordllama"
    """`wordllama`, or a sentence-transformers model by name or folder (`pip install 'raft-ray[embedder]'`)."""
    similarity_on: SimilarityOn = SimilarityOn.answer
    require_key_facts: bool = True
    """Refuse a rewrite that loses the gold answer's numbers, names, code or terse content, or that adds or drops an
    English negation, whatever its cosine. Answers with JSON or code outside of backticks are not rewritten."""
    refuse_invented: bool = True
    """Refuse a rewrite with numbers or names that stand neither in the chat nor in the gold answer."""
    attempts: PositiveInt = 1
    """Rewrites sampled at most, until one is accepted; the paper takes 1. Small models need more."""
    candidates: PositiveInt = 2
    """Fused candidates per round."""
    rounds: PositiveInt = 2
    """Rounds at most; the best mean score over all rounds wins."""
    stop_score: Fraction = 0.8
    """Stop early once a candidate's mean score reaches this."""
    candidate_gold: bool = False
    """The gold answer takes part as a candidate."""
    candidate_rewrite: bool = True
    """The accepted rewrite takes part as a candidate."""
    temperature: SamplingTemperature = 0.3
    """The sampling temperature of rewrites."""
    fuse_temperature: SamplingTemperature = 0.5
    """The sampling temperature of fused candidates."""
    max_new_tokens: PositiveInt = 128
    """The token limit of a rewrite or a fused answer, with what the model thinks before it."""
    rewrite_prompt: str = "rewrite"
    """A prompt file: a name under `configs/prompts/` (`rewrite_short` is for terse gold answers), or a path. Fields:
    `{prompt}` `{answer}`."""
    fuse_prompt: str = "fuse"
    """A prompt file. Fields: `{prompt}` `{answer}` `{rewrite}`."""
    judge_prompt: str = "judge"
    """A prompt file, for judges that are models. Fields: `{prompt}` `{answer}` `{candidate}`."""
    judge_max_new_tokens: PositiveInt = 256
    """The token limit of a grade, with its reason and any thinking. One that is cut off counts as a failure."""
    guards: RefineGuardsConfig = field(default_factory=RefineGuardsConfig)
    gap: bool = True
    """Measure for the report how likely the original model finds each answer; section `teacher` has the actors."""
    actors: PositiveInt = 1
    """Engines with the original model, each with the resources of section `rollout`."""
    workers: PositiveInt = 2
    """Workers of each stage (rewriting, fusing), which call the engines and check what these write. More workers than
    engines keep the engines busy."""
    max_workers: PositiveInt | None = None
    """Most workers of a stage: Ray Data adds some where batches wait. Null keeps `refine.workers`."""
    batch: PositiveInt = 64
    """Rows per call of an engine. Each batch has a seed of its own, so another size gives other texts."""
    by_kind: bool = False
    """Fit stage 1 to the answers. Labels stay as they are. Terse facts and prose each get a prompt with examples,
    unless `rewrite_prompt` is set, and terse facts are embedded with their question. A sample is tried first; if next
    to none of it passes, all rows keep their gold answers. Later `attempts` are sampled at a temperature of 0.8 or
    more."""
    entailment_model: str | None = DEFAULT_NLI_MODEL
    """The NLI model, by name or folder, that refuses a rewrite or fused answer which contradicts the gold answer or
    drops one of its statements. Answers in a language that it does not read are not rewritten. It runs in the
    engines' processes, on their GPUs if these have room. Null turns this guard off."""
    refuse_added_claims: bool = True
    """With `refuse_invented`, also refuse a rewrite or fused answer with a statement that follows neither from the gold
    answer nor from the chat. `entailment_model` checks that."""
    fallback_model: str | None = None
    """With `by_kind`, the model that writes the rewrites if fewer than three quarters of the rewriter's pass the trial,
    and more of this model's do. It is downloaded only then. Null refuses that, and keeps the rewriter."""
    fuser_may_add: bool = True
    """A fuser other than `self` may add names, numbers and statements, as the paper's stronger model does. It must
    still keep every statement of the gold answer and contradict none, and the judges decide among its answers."""
    guarded: bool = True
    """False accepts every rewrite that is complete and reaches `tau`, as the paper does. No guard is asked."""
    solve: bool = False
    """Treat a row whose answer is a bare or marked result as a problem, and train on a solution that reaches it. The
    rewriter tries `attempts` times without the answer, and half as often with it. A `fuser` other than `self` follows
    in the same way. A bare result that stays unsolved is left out of the training."""
    solve_prompt: str = "solve"
    """A prompt file that shows the answer to a model which has not found it. Fields: `{prompt}` `{answer}`."""
    grader: str | None = None
    """The import path of a function of your own that scores solutions, as in `refine.judges`. A solution passes from a
    score of 0.5. Null compares its final result with the gold answer, as the evaluation does."""
    may_omit: bool = False
    """A rewrite of several sentences may leave statements out, if `entailment_model` finds that all of its own follow
    from the gold answer. That suits a domain set, whose rows are not memorised."""

    @property
    def roles(self) -> list[str]:
        """The distinct names of the rewriter, fuser and judges. Empty if stage 1 is off."""
        names = [self.rewriter] if self.fuser == "none" else [self.rewriter, self.fuser, *self.judges]
        return list(dict.fromkeys(names)) if self.enabled else []

    def is_local(self, name: str) -> bool:
        """Returns whether `name` is a model on this run's engines: the original, or one of `models` with a path."""
        return name == SELF or (name in self.models and self.models[name].path is not None)

    @property
    def local_models(self) -> list[str]:
        """The names in `roles` for which stage 1 starts engines."""
        return [name for name in self.roles if self.is_local(name)]
