"""Describes the rows and the model for which a run is planned."""

from dataclasses import dataclass

from raft_ray.config import Teaches
from raft_ray.data.answer_kinds import AnswerKind


@dataclass(frozen=True)
class Lengths:
    """Token counts of a table's rows; 0 for an empty table."""

    longest_prompt: int = 0
    longest_answer: int = 0
    usual_answer: int = 0
    """The 95th percentile."""
    longest_context: int = 0
    """The longest text that only the teacher reads."""


@dataclass(frozen=True)
class InputProfile:
    """The facts about a run's inputs from which its settings are chosen."""

    folder: str
    parameters: int
    context: int
    """The longest sequence that the model reads, or `model.context` if that is set."""
    rows: int
    """The number of training rows; 0 for a command that reads none."""
    kind: AnswerKind | None
    is_refined: bool
    has_thinking: bool
    """Whether answers begin with thinking."""
    train: Lengths
    test: Lengths
    later_turns: int = 0
    """How many of the rows continue a chat, and so are trained in the step of its first row."""
    mlp_outputs: tuple[str, ...] = ()
    """The names of the MLPs' output layers that an exported adapter can have."""
    mlp_width: int = 0
    """The most inputs of a layer that damping can train; 0 if there is none."""
    has_choices: bool = False
    """Whether test questions name choices, among which the model picks by the likelihood of a bare answer."""
    teaches: Teaches = Teaches.auto
    """What the rows teach; `auto` for a command that reads none."""
    teaches_reason: str = ""
    distinct_chats: int = 0
    """The number of different chats, counted up to the size of the sample."""
    is_english: bool = True
    language: str = "en"
    """The ISO 639 code of the table's language."""
    nli_model: str | None = None
    """The NLI model that suits the table's language best. It is an English one if none reads the language."""
    contexts: int = 0
    """The number of rows with a text that only the teacher reads."""
    is_documents: bool = False
    """Whether most rows are questions about passages, each of which has several."""
    has_own_domain: bool = False
    """Whether the rows are about their owner's product or service (`raft_ray.data.own_domain`)."""
    system: str | None = None
    """The system prompt of most rows."""
    is_domain_set: bool = False
    """Whether the rows are a domain's questions and answers, from which the model shall learn to answer new ones."""
    has_problems: bool = False
    """Whether the answers are results that must be worked out (`raft_ray.data.problems`)."""
    lacks_answers: bool = False
    """Whether most rows are prompts without an answer, which only a teacher teaches."""
