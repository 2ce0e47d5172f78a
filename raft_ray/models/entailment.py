"""Compares two texts statement by statement with a natural language inference (NLI) model.

Stage 1's entailment guard and the evaluation's grader both use this module. NLI models are trained on
premises of a few sentences, so a long text is never read whole: each statement is checked against the sentences of the
other text that share the most words with it.

The default model reads English. A table in another language gets `MULTILINGUAL_MODEL` (`model_for`).
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from enum import StrEnum
from functools import cache, partial
from itertools import batched
from typing import Any

from raft_ray.errors import ModelError, first_line
from raft_ray.matching.faq_parts import changes_address, reorders_steps
from raft_ray.matching.languages import LANGUAGE_NAMES, may_be_english, may_be_in
from raft_ray.matching.normalise import token_keys
from raft_ray.matching.sentences import split_yes_or_no, statements
from raft_ray.models.library_notices import without_progress_bars
from raft_ray.models.small_models import computed, forward, placed
from raft_ray.storage.files import home
from raft_ray.storage.json_files import read_json
from raft_ray.system.hub import fetch

PREMISE_SENTENCES = 3
"""The largest number of sentences in a premise."""
SAME_SUBJECT = 0.5
"""The share of its words that a sentence must have in common with a statement to count as contradicting it. NLI models
tend to call unrelated sentences contradictory."""
MAX_TOKENS = 512
BATCH_PAIRS = 32
KNOWN_PAIRS = 4096
"""About the most pairs whose results a model remembers."""
MULTILINGUAL_MODEL = "MoritzLaurer/mDeBERTa-v3-base-xnli-multilingual-nli-2mil7"
MULTILINGUAL_VOCABULARY = 200_000
"""A model with at least this many tokens counts as multilingual. English models have up to 130,000."""

type TextPair = tuple[str, str]
"""A premise and a hypothesis."""


class Relation(StrEnum):
    """How a premise bears on a hypothesis. The values are the labels of NLI models."""

    entailment = "entailment"
    neutral = "neutral"
    contradiction = "contradiction"


class NliModel:
    """A natural language inference (NLI) model, which labels a text pair as entailment, neutral or contradiction.

    It is loaded at its first use, in the process that `raft_ray.models.small_models` chooses.

    Args:
        name: a Hugging Face name or folder with safetensors weights.

    Raises:
        ModelError: if the model cannot be fetched or has other labels.
    """

    def __init__(self, name: str) -> None:
        try:
            folder = home(nli_folder(name))
            config = read_json(folder / "config.json")
            labels = config.get("id2label", {})
        except Exception as error:  # The hub's client and a damaged folder can raise anything.
            raise ModelError(f"the model cannot be loaded ({first_line(error)})") from error
        if {label.lower() for label in labels.values()} != set(Relation):
            raise ModelError(f"the model's labels are not {', '.join(Relation)}")
        if not any(folder.glob("*.safetensors")):
            raise ModelError("the model has no safetensors weights")
        self._name = name
        self._relations = {int(index): Relation(label.lower()) for index, label in labels.items()}
        self.is_multilingual: bool = config.get("vocab_size", 0) >= MULTILINGUAL_VOCABULARY
        self._known: dict[TextPair, list[float]] = {}

    def relation(self, premise: str, hypothesis: str) -> Relation:
        """Returns whether `premise` most likely entails, contradicts or is neutral to `hypothesis`."""
        if premise == hypothesis:
            return Relation.entailment
        (found,) = self.probabilities([(premise, hypothesis)])
        return max(found, key=found.__getitem__)

    def entailment(self, premise: str, hypothesis: str) -> float:
        """Returns the probability that `premise` entails `hypothesis`."""
        return self.entailments([(premise, hypothesis)])[0]

    def entailments(self, pairs: Sequence[TextPair]) -> list[float]:
        """Returns the probability of entailment for each (premise, hypothesis). Short pairs are faster in batches."""
        return [each[Relation.entailment] for each in self.probabilities(pairs)]

    def probabilities(self, pairs: Sequence[TextPair]) -> list[dict[Relation, float]]:
        """Returns the probability of each relation for each (premise, hypothesis), in batches of similar lengths."""
        if (noted := _noted.get(None)) is not None:
            noted[self] += pairs
            return [dict.fromkeys(Relation, 0.0) | {Relation.neutral: 1.0}] * len(pairs)
        found = {pair: self._known.get(pair, []) for pair in pairs}
        new = sorted((pair for pair, values in found.items() if not values), key=lambda pair: sum(map(len, pair)))
        found |= zip(new, computed(partial(_label_probabilities, self._name), new), strict=True)
        if len(self._known) > KNOWN_PAIRS:
            self._known = {}
        self._known |= found
        return [{relation: found[pair][index] for index, relation in self._relations.items()} for pair in pairs]

    def compare(self, text: str, gold: str) -> Relation:
        """Returns `entailment` if `text` entails every statement of `gold` and contradicts none of them. Otherwise
        returns the relation of the first statement that fails. Addresses and the order of steps must be kept too."""
        if opposite_openings(text, gold) or reorders_steps(gold, text):
            return Relation.contradiction
        if changes_address(gold, text):
            return Relation.neutral
        said, wanted = claims(text), claims(gold)
        if not said:
            return Relation.neutral
        for statement in wanted:
            relation = self._support(said, statement)
            if relation is not Relation.entailment:
                return relation
        # A text may make a statement and go on to deny it.
        for sentence in said:
            related = any(_overlap(statement, sentence) >= SAME_SUBJECT for statement in wanted)
            if related and self._support(wanted, sentence) is Relation.contradiction:
                return Relation.contradiction
        return Relation.entailment

    def entailed_share(self, text: str, gold: str) -> float:
        """Returns the share of the statements of `gold` that `text` entails, or 0 if it says Yes for No."""
        if opposite_openings(text, gold):
            return 0.0
        said = claims(text)
        wanted = claims(gold)
        if not said or not wanted:
            return float(text.strip() == gold.strip())
        return sum(self._support(said, statement) is Relation.entailment for statement in wanted) / len(wanted)

    def _support(self, sentences: Sequence[str], statement: str) -> Relation:
        """Returns whether `sentences` entail, contradict or are neutral to `statement`.

        The sentence that shares the most words with it is tried first. If that is neutral, the closest few are tried
        together.
        """
        if statement in sentences:
            return Relation.entailment
        relation = self.relation(nearest_premise(sentences, statement, 1), statement)
        if relation is not Relation.neutral:
            return relation
        return self.relation(nearest_premise(sentences, statement), statement)


_noted: ContextVar[dict[NliModel, list[TextPair]]] = ContextVar("noted")


def judged_together[Result](judge: Callable[[], Result]) -> Result:
    """Returns `judge()`, for a function that asks NLI models about one pair after the other. It is called twice.

    The first call only notes the pairs, and is told that all are neutral. They are then classified in batches, and the
    second call finds their results.
    """
    noted: dict[NliModel, list[TextPair]] = defaultdict(list)
    with _noted.set(noted):
        judge()
    for model, pairs in noted.items():
        model.probabilities(pairs)
    return judge()


def reads(model: str | None, text: str) -> bool:
    """Returns whether the NLI `model` reads the language of `text`. Every model is taken to read English."""
    if model is None:
        return False
    if may_be_english(text):
        return True
    try:
        return may_be_in(text, LANGUAGE_NAMES) and nli_model(model).is_multilingual
    except ModelError:
        return False


def model_for(text: str, model: str | None) -> str | None:
    """Returns `MULTILINGUAL_MODEL` if `text` is in one of its other languages, and else the English `model`."""
    return MULTILINGUAL_MODEL if model and not may_be_english(text) and may_be_in(text, LANGUAGE_NAMES) else model


def nearest_premise(sentences: Sequence[str], statement: str, count: int = PREMISE_SENTENCES) -> str:
    """Joins the `count` sentences that share the most words with `statement`, in their original order."""
    nearest = sorted(range(len(sentences)), key=lambda index: -_overlap(sentences[index], statement))
    return " ".join(sentences[index] for index in sorted(nearest[:count]))


def nli_folder(name: str) -> str:
    """Returns the folder of an NLI model, which is downloaded if necessary. Raises what the hub's client raises."""
    if home(name).is_dir():
        return str(home(name))
    return fetch(name, (".json", ".safetensors", ".model", ".txt"), lambda done, total: None)


@cache
def nli_model(name: str) -> NliModel:
    """Returns this process's `NliModel` of the given name. Raises `ModelError`, which names the model."""
    try:
        return NliModel(name)
    except ModelError as error:
        raise ModelError(f"{name}: {error}") from error


def unload_nli_models() -> None:
    """Frees the weights of this process's NLI models. Each is loaded again at its next use."""
    _load_classifier.cache_clear()


def _label_probabilities(name: str, pairs: Sequence[TextPair]) -> list[list[float]]:
    tokenizer, model = _load_classifier(name)
    probabilities = []
    for batch in batched(pairs, BATCH_PAIRS, strict=False):
        inputs = tokenizer(list(batch), padding=True, truncation=True, max_length=MAX_TOKENS, return_tensors="pt")
        probabilities += forward(model, inputs).logits.softmax(-1).tolist()
    return probabilities


@cache
def _load_classifier(name: str) -> tuple[Any, Any]:
    import torch
    from transformers import AutoModelForSequenceClassification, AutoTokenizer

    folder = name
    try:
        folder = nli_folder(name)
        with without_progress_bars():
            tokenizer = AutoTokenizer.from_pretrained(folder, trust_remote_code=False)
            model = AutoModelForSequenceClassification.from_pretrained(
                folder, dtype=torch.float32, use_safetensors=True, trust_remote_code=False
            )
    except Exception as error:  # A damaged file can raise anything.
        raise ModelError(f"{folder}: the NLI model is damaged ({first_line(error)}); download it again") from error
    return tokenizer, placed(model)


def claims(text: str) -> list[str]:
    """Returns the statements of `text` without an opening Yes or No, which an NLI model cannot judge by itself."""
    return statements(split_yes_or_no(text)[1])


def opposite_openings(text: str, gold: str) -> bool:
    """Returns whether one text opens with Yes and the other with No."""
    return {split_yes_or_no(text)[0], split_yes_or_no(gold)[0]} == {"yes", "no"}


def _overlap(premise: str, hypothesis: str) -> float:
    """Returns the share of the hypothesis's distinct words that also occur in the premise."""
    words = set(token_keys(hypothesis))
    return len(words.intersection(token_keys(premise))) / max(1, len(words))
