"""The student as the learner trains it: a causal model that turns a micro-batch straight into its two losses.

```
shared (learner.share_prompt):   prompt | answer ŷ | response z      one sequence per row: z does not see ŷ, and its
                                 0 .. P-1 | P ..    | P ..           positions go on from the prompt's end
apart:                           prompt | answer ŷ                   two sequences per row, plain causal attention
                                 prompt | response z
```

A model that can read a prefix tree (`raft_ray.models.prefix_tree`) gets one in place of the shared layout.
Rows then also share what they have in common with each other, such as a system prompt, and nothing is padded.

A row with only an answer or only a response is one sequence in either layout. Micro-batches hold rows of one stream,
unless `join_streams` has put a whole step into one tree.

Both layouts give the same losses where all that a layer knows of a sequence is who sees whom and at which position;
`sharing_error` measures on a row whether that is so. Sharing saves the prompt's second pass. The losses are computed
inside `forward`, from hidden states, so that no [batch, tokens, vocabulary] tensor exists and so that DeepSpeed's
ZeRO-3 has the head gathered while it is needed.

Shapes: B sequences, L padded tokens, n predicting positions of all rows in one list, K kept by the teacher, D hidden.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn
from torch.autograd.graph import save_on_cpu
from torch.utils._pytree import tree_map_only

from raft_ray.config import Dtype, LearnerConfig, Loss, Sections, TrainingPlan
from raft_ray.config.streams import TABLE, Stream
from raft_ray.distill.head_products import chunk_positions
from raft_ray.distill.losses import front_loaded, measured_kl, sft_loss
from raft_ray.distill.pass_sizes import PassCosts, uncheckpoint_frozen
from raft_ray.distill.teacher import TopK, targets
from raft_ray.distill.trajectory import Sample
from raft_ray.models.adapters import adapter_off, add_adapter, load_adapter
from raft_ray.models.damped_adapter import add_damped_adapter
from raft_ray.models.head import Head, Pair, decoder_of, last_hidden, micro_batches, pad_right
from raft_ray.models.load_checks import attend_by, checkpoint_layers
from raft_ray.models.locations import split
from raft_ray.models.prefix_tree import PrefixTree, build_tree, merge_trees, tree_groups, tree_hidden
from raft_ray.models.prompts import EncodedRow

SDPA_FLOAT32 = "sdpa_float32"
"""The `attn_implementation` name under which float32 attention is registered with transformers."""
MEASURES = 4
"""The student returns this many numbers for each stream: cross-entropy, KL, drift and mass."""


def training_dtype(config: Sections) -> torch.dtype:
    """The dtype of the learners' weights: for float16 they train in bfloat16, which needs no loss scaling."""
    return torch.float32 if config.model.dtype is Dtype.float32 else torch.bfloat16


def beneath_adapter(learner: LearnerConfig, folder: str) -> str:
    """Returns the name of the weights that the learners load. LoRA continues an adapter instead of merging it."""
    return split(folder)[0] if learner.lora.rank else folder


def as_trained(model: Any, plan: TrainingPlan, adapter: str | None) -> Any:
    """Prepares `model` for training in place, and returns it.

    With LoRA, all but the adapter is frozen. Otherwise only the parts that text never reaches are, such as a vision
    tower.

    Args:
        adapter: the folder of an adapter to continue, or None for a new one.

    Raises:
        ModelError: if the adapter does not fit the model.
    """
    learner = plan.learner
    if plan.objective.damping_rank:
        add_damped_adapter(model, plan)
    elif not learner.lora.rank:
        read = {id(each) for part in (decoder_of(model), model.get_output_embeddings()) for each in part.parameters()}
        for parameter in model.parameters():
            parameter.requires_grad_(parameter.requires_grad and id(parameter) in read)
    elif adapter is None:
        add_adapter(model, learner.lora, plan.seed)
    else:
        load_adapter(model, adapter, allow_pickle=plan.model.allow_pickle, lora=learner.lora)
    if training_dtype(plan) is torch.bfloat16 and not learner.num_gpus:
        attend_in_float32(model)
    if learner.gradient_checkpointing or (learner.may_checkpoint and model.supports_gradient_checkpointing):
        checkpoint_layers(model)
        uncheckpoint_frozen(model)
    return model


def attend_in_float32(model: Any) -> None:
    """Let every layer of `model` attend in float32. A model with another attention than PyTorch's is left as it is.

    PyTorch's attention on the CPU does a matrix product a head and block; in bfloat16 each of these sets up a kernel
    and allocates memory, in all threads at once. Backwards that takes longer than everything else in a step together
    where sequences are short; in float32 it does not (docs/benchmarks.md). The result is the same, or rounded less.
    """
    if model.config._attn_implementation == "sdpa":
        attend_by(model, SDPA_FLOAT32, _attend)


def _attend(
    module: nn.Module, query: Tensor, key: Tensor, value: Tensor, attention_mask: Tensor | None, **kwargs: Any
) -> tuple[Tensor, None]:
    """Computes attention in float32. Takes [B, H, L, D] inputs, and returns [B, L, H, D] in the query's dtype."""
    from transformers.integrations.sdpa_attention import sdpa_attention_forward

    out, _ = sdpa_attention_forward(module, query.float(), key.float(), value.float(), attention_mask, **kwargs)
    return out.to(query.dtype), None


class Positions(NamedTuple):
    """Where a loss is taken: `n` positions, each the one before the token that it predicts."""

    sequences: Tensor
    """[n] int64, which sequence of the micro-batch."""
    columns: Tensor
    """[n] int64, its position there."""
    weight: Tensor
    """[n] float32; over all micro-batches and ranks of a step they make means over tokens, then over rows."""
    loss_weight: Tensor
    """[n] float32, `weight` scaled by `front_loaded`. The loss uses this, while diagnostics use `weight`."""

    @classmethod
    def of(cls, spots: Sequence[tuple[int, Sequence[int]]], total: int, front_load: float) -> Positions:
        """Builds the token positions of a micro-batch at which a loss is computed, with their weights.

        `spots` has one pair per training row: the index of its sequence in the batch, and its token indices in there.

        A position's weight is 1 / (tokens of its row · `total` rows of the step).
        """
        weight = torch.tensor([1 / (len(columns) * total) for _, columns in spots for _ in columns]).float()
        return cls(
            torch.tensor([sequence for sequence, columns in spots for _ in columns], dtype=torch.long),
            torch.tensor([column for _, columns in spots for column in columns], dtype=torch.long),
            weight,
            weight * torch.tensor([each for _, columns in spots for each in front_loaded(len(columns), front_load)]),
        )


@dataclass
class MicroBatch:
    """Some rows of a step for one forward pass: the cross-entropy of their answers, the KL of their responses."""

    input_ids: Tensor
    """[B, L] int64, padded on the right."""
    answers: Positions
    """The positions of the cross-entropy, one per answer token. A stream without that loss has none."""
    labels: Tensor
    """[n] int64."""
    position_ids: Tensor | None = None
    """[B, L] int64, for sequences that share their prompt; else 0, 1, 2, ..."""
    attention: Tensor | None = None
    """[B, 1, L, L] bool attention mask, or None for plain causal attention."""
    responses: Positions | None = None
    """The positions of the KL, one per response token."""
    targets: tuple[Tensor, Tensor] | None = None
    """Of the responses: the teacher's ids, [n, K] int32, and its log-probabilities, [n, K] float16."""
    tree: PrefixTree | None = None
    """The tree whose flat sequence `input_ids` is, if the rows are laid out as one."""
    following: MicroBatch | None = None
    """Rows of the next stream whose positions lie in the same tree."""
    stream: Stream = TABLE
    answer_lengths: tuple[tuple[int, int], ...] = ()
    """Each row's index and the number of its tokens in `labels`, in their order there."""

    def to(self, device: torch.device) -> MicroBatch:
        """Returns a copy on `device`. The tree stays on the host, where its attention layout is computed."""
        own = vars(self) | {"tree": None}
        moved = MicroBatch(**tree_map_only(Tensor, lambda each: each.to(device, non_blocking=True), own))
        moved.tree, moved.following = self.tree, self.following.to(device) if self.following else None
        return moved

    @property
    def parts(self) -> list[MicroBatch]:
        """This micro-batch, followed by the micro-batches of other streams that share its forward pass."""
        return [self, *self.following.parts] if self.following else [self]

    @property
    def positions(self) -> list[Positions]:
        """The token positions at which losses are taken, for this micro-batch and then each one merged into it.

        For each, the positions of the target answers come first, and then those of any sampled responses.
        """
        return [at for part in self.parts for at in (part.answers, part.responses) if at is not None]

    @property
    def tokens(self) -> int:
        """The number of tokens in this micro-batch that contribute to a loss."""
        return sum(int((at.weight > 0).sum()) for at in self.positions)


class Student(nn.Module):
    """Wraps a transformers causal model so that its forward pass returns losses.

    `forward(micro_batch)` returns [4] float32: the weighted SFT loss, and the KL, drift and mass of `measured_kl`.

    To compute anything else with the model, pass a function instead of a micro-batch: ZeRO-3 gathers parameters only
    during `forward`.

    Args:
        temperature: T of the KL.
        loss: the loss on answer tokens.
        offloads: keep the tensors saved for the backward pass in host memory.
    """

    def __init__(self, model: Any, temperature: float, loss: Loss | str = Loss.ce, *, offloads: bool = False) -> None:
        super().__init__()
        self.offloads = offloads
        self.loss = loss
        self.model = model
        self.temperature = temperature
        self.answer_nats: dict[int, Tensor] | None = None
        """If it is set to a dict, that receives the negative log-likelihood of each row's answer, by row index."""
        self.costs: PassCosts | None = None
        """The memory that the model's passes take. It is measured for a learner on a GPU."""
        self.graphed_hidden: Callable[[], Tensor] | None = None
        """If it is set, it computes the hidden states of the current step's tree (`raft_ray.models.graphed_trees`)."""

    def forward(self, batch: MicroBatch | Callable[[Student], Any]) -> Any:
        """Returns a micro-batch's weighted losses, or `batch(self)` if `batch` is a function."""
        if not isinstance(batch, MicroBatch):
            return batch(self)
        hidden = iter(self.hidden(batch))
        return torch.cat([self._losses(part, hidden) for part in batch.parts])

    def _losses(self, part: MicroBatch, hidden: Iterator[Tensor]) -> Tensor:
        """Returns a micro-batch's cross-entropy, KL loss, KL at temperature 1, and probability of the teacher's tokens.

        The hidden states of its answers, and then of any responses, are consumed from the iterator `hidden`.
        """
        head = Head.of(self.model)
        chunk = chunk_positions(head, on_gpu=part.labels.is_cuda)
        nats: list[Tensor] = []
        sft = sft_loss(next(hidden), head.weight, part.labels, part.answers.loss_weight, chunk, head, self.loss, nats)
        if self.answer_nats is not None and nats and part.answer_lengths:
            rows, lengths = zip(*part.answer_lengths, strict=True)
            self.answer_nats.update(zip(rows, map(torch.sum, torch.cat(nats).split(list(lengths))), strict=True))
        if part.responses is None or part.targets is None:
            return torch.stack([sft, *torch.zeros(MEASURES - 1, device=sft.device)])
        at = part.responses
        kl = measured_kl(
            next(hidden), head, *part.targets, at.weight, self.temperature, chunk, at.loss_weight, part.stream
        )
        return torch.cat([sft[None], kl])

    def hidden(self, batch: MicroBatch) -> list[Tensor]:
        """Returns the hidden states, [n, D], at each of `batch.positions`."""
        mask = batch.attention
        if mask is not None and self.model.config._attn_implementation == "eager":
            # A model's own attention adds its mask, and would take a bool for 0 and 1.
            lowest = torch.finfo(self.model.dtype).min
            mask = torch.zeros(mask.shape, dtype=self.model.dtype, device=mask.device).masked_fill_(~mask, lowest)
        # `save_on_cpu` also offloads the inputs that checkpointed layers save.
        with save_on_cpu(pin_memory=batch.input_ids.is_cuda) if self.offloads else nullcontext():
            if self.graphed_hidden is not None:
                hidden_BLD = self.graphed_hidden()
            elif batch.tree is not None:
                hidden_BLD = tree_hidden(self.model, batch.tree, batch.input_ids.device)
            else:
                hidden_BLD = last_hidden(
                    self.model, batch.input_ids, attention_mask=mask, position_ids=batch.position_ids
                )
        # A token of a tree may be picked several times. On a CPU, only `index_select` adds up its gradients in a fixed
        # order, which a resumed run needs to equal a whole one.
        length = hidden_BLD.shape[1]
        wanted = [at.sequences * length + at.columns for at in batch.positions]
        return [hidden_BLD.flatten(0, 1).index_select(0, indices) for indices in wanted]


@torch.no_grad()
def sharing_error(forward: Callable[..., Any], row: EncodedRow, response: Sequence[int], device: torch.device) -> float:
    """Measures how much sharing the prompt between answer and response changes a row's hidden states.

    More than a rounding error shows that the model depends on something besides mask and position ids, such as a
    sliding window, a distance bias or a recurrent state.

    Args:
        forward: a `Student`, or its DeepSpeed engine, in evaluation mode. It is called twice.

    Returns:
        The largest relative difference at a predicting position, or infinity if the model rejects a custom mask.
    """

    def read(shared: bool) -> Tensor:
        batch = _pack([row], [list(response)], 1, shared=shared).to(device)
        return torch.cat(forward(partial(Student.hidden, batch=batch))).float()

    apart = read(shared=False)
    try:
        shared = read(shared=True)
    # The model's own code, which may do anything with a mask that it does not expect.
    except Exception as error:
        if isinstance(error, torch.OutOfMemoryError):
            raise
        return math.inf
    return float(((shared - apart).norm(dim=-1) / apart.norm(dim=-1).clamp(min=1e-6)).max())


@torch.no_grad()
def base_targets(forward: Callable[..., Any], pairs: Sequence[Pair], top_k: int) -> list[TopK]:
    """Computes the teacher's top-K targets with the student's frozen base, by turning its adapter off.

    Args:
        forward: a `Student`, or its DeepSpeed engine, in evaluation mode. It is called once.
    """

    def read(student: Student) -> list[TopK]:
        with adapter_off(student.model):
            return targets(student.model, pairs, top_k)

    return forward(read)


def make_micro_batches(
    rows: Sequence[EncodedRow],
    samples: Sequence[Sample] | None,
    *,
    total: int,
    tokens: int,
    share_prompt: bool,
    stream: Stream = TABLE,
    tree_depth: int = 0,
) -> list[MicroBatch]:
    """Cut a rank's rows of one stream into micro-batches.

    Args:
        rows: this rank's rows.
        samples: their trajectories and targets, in the same order; none for a stream that is not scored.
        total: rows of this stream in the whole step, over all ranks.
        tokens: padded tokens per micro-batch (a longer row stands alone).
        share_prompt: the layout, see above.
        tree_depth: the rows are laid out as prefix trees unless one of them has more tokens than this.
    """
    responses = [s.trajectory.token_ids.tolist() for s in samples] if samples is not None else None
    lengths = [
        len(row.prompt) + len(row.answer) + (len(responses[i]) if responses else 0) for i, row in enumerate(rows)
    ]
    as_trees = max(lengths, default=0) <= tree_depth
    for i, row in enumerate(rows):
        if responses and row.answer and not (as_trees or share_prompt):
            lengths[i] = 2 * (len(row.prompt) + max(len(row.answer), len(responses[i])))
    groups = tree_groups([row.prompt for row in rows], lengths, tokens) if as_trees else micro_batches(lengths, tokens)
    batches = []
    for group in groups:
        replies = None if responses is None else [responses[i] for i in group]
        shared = share_prompt and replies is not None and any(rows[i].answer for i in group)
        pack: Callable[..., MicroBatch] = _pack_tree if as_trees else partial(_pack, shared=shared)
        batch = pack([rows[i] for i in group], replies, total, front_load=stream.front_load)
        if samples is not None:
            batch.targets = _joined_targets([samples[i] for i in group])
        batch.stream = stream
        batch.answer_lengths = tuple((rows[i].row, len(rows[i].answer)) for i in group)
        batches.append(batch)
    return batches


def _joined_targets(samples: Sequence[Sample]) -> tuple[Tensor, Tensor]:
    """Concatenates the samples' targets. Those of a teacher that gives fewer tokens than another are padded."""
    kept = max(sample.teacher_ids.shape[1] for sample in samples)

    def joined(parts: Iterable[np.ndarray], padding: float) -> Tensor:
        padded = [np.pad(part, ((0, 0), (0, kept - part.shape[1])), constant_values=padding) for part in parts]
        return torch.from_numpy(np.concatenate(padded))

    ids = joined((sample.teacher_ids for sample in samples), 0)
    return ids, joined((sample.teacher_logprobs for sample in samples), -math.inf)


def join_streams(batches: Sequence[MicroBatch], tokens: int) -> MicroBatch | None:
    """Merges a step's micro-batches of several streams into one, so that they share a forward pass.

    Returns None unless they fit into one prefix tree of `tokens` tokens.
    """
    trees = [batch.tree for batch in batches if batch.tree is not None]
    if not 1 < len(batches) == len(trees) == len({batch.stream for batch in batches}):
        return None
    tree, places = merge_trees(trees)
    if tree.input_ids.numel() > tokens:
        return None

    def moved(batch: MicroBatch, place_N: Tensor) -> MicroBatch:
        batch = replace(batch, input_ids=tree.input_ids, tree=tree)
        batch.answers = batch.answers._replace(columns=place_N[batch.answers.columns])
        if batch.responses is not None:
            batch.responses = batch.responses._replace(columns=place_N[batch.responses.columns])
        return batch

    joined = None
    for batch, place_N in reversed(list(zip(batches, places, strict=True))):
        joined = replace(moved(batch, place_N), following=joined)
    return joined


def empty_micro_batch(stream: Stream) -> MicroBatch:
    """Returns a dummy micro-batch of weight 0, since collectives need equally many micro-batches on all ranks."""
    at = Positions(torch.zeros(1, dtype=torch.long), torch.zeros(1, dtype=torch.long), torch.zeros(1), torch.zeros(1))
    batch = MicroBatch(torch.zeros(1, 1, dtype=torch.long), at, torch.zeros(1, dtype=torch.long), stream=stream)
    if stream.scored:
        batch.responses = at
        batch.targets = torch.zeros(1, 1, dtype=torch.int32), torch.zeros(1, 1, dtype=torch.float16)
    return batch


def _pack_tree(
    rows: Sequence[EncodedRow], responses: Sequence[list[int]] | None, total: int, *, front_load: float
) -> MicroBatch:
    """Lays the rows' answers and responses out as one prefix tree."""
    pairs = [(row.prompt, row.answer) for row in rows]
    if responses is not None:
        pairs += [(row.prompt, response) for row, response in zip(rows, responses, strict=True)]
    tree, predicting = build_tree(pairs)
    spots = [(0, columns) for columns in predicting]
    labels = torch.tensor([token for row in rows for token in row.answer], dtype=torch.long)
    batch = MicroBatch(tree.input_ids, Positions.of(spots[: len(rows)], total, front_load), labels, tree=tree)
    if responses is not None:
        batch.responses = Positions.of(spots[len(rows) :], total, front_load)
    return batch


def _pack(
    rows: Sequence[EncodedRow],
    responses: Sequence[list[int]] | None,
    total: int,
    *,
    shared: bool = False,
    front_load: float = 0.0,
) -> MicroBatch:
    """Packs rows into a padded micro-batch. With `shared`, answer and response share one copy of the prompt.

    Nothing is predicted from a last token, so it is left out; the prompt's end predicts the first token of answer and
    response.
    """
    answers: list[tuple[int, Sequence[int]]] = []
    replies: list[tuple[int, Sequence[int]]] = []
    positions = []
    sequences: list[list[int]] = []
    for row in rows:
        end = len(row.prompt) - 1
        answers.append((len(sequences), range(end, end + len(row.answer))))
        if row.answer or shared or responses is None:
            sequences.append([*row.prompt, *row.answer[:-1]])
    for b, row in enumerate(rows):
        end = len(row.prompt) - 1
        if responses is None:
            continue
        response = responses[b]
        if shared:
            second = len(sequences[b])
            replies.append((b, [end, *range(second, second + len(response) - 1)]))
            positions.append([*range(second), *range(end + 1, end + len(response))])
            sequences[b] += response[:-1]
        else:
            replies.append((len(sequences), range(end, end + len(response))))
            sequences.append([*row.prompt, *response[:-1]])
    labels = torch.cat([torch.as_tensor(row.answer, dtype=torch.long) for row in rows])
    batch = MicroBatch(pad_right(sequences), Positions.of(answers, total, front_load), labels)
    if responses is not None:
        batch.responses = Positions.of(replies, total, front_load)
    if shared:
        # Padding must not raise the highest position id, from which a model may choose its rotary factors.
        batch.position_ids = pad_right(positions)
        count, length = batch.input_ids.shape
        batch.attention = torch.ones(length, length, dtype=torch.bool).tril().repeat(count, 1, 1, 1)
        for b, row in enumerate(rows):
            prompt, second = len(row.prompt), len(row.prompt) + len(row.answer[:-1])
            batch.attention[b, 0, second:, prompt:second] = False
    return batch
