"""Both stages of RAFT (arXiv 2606.00147) in one plain loop, without Ray, vLLM or DeepSpeed.

    python examples/minimal_raft.py examples/library.csv runs/minimal [KEY=VALUE ...]

This is the paper's method alone. It lacks the additions of the preset `auto`, so it forgets more. The keys are those of
the preset `raft`, whose teacher prompt it uses, but it does not apply `teacher.mask_give_aways`.

Shapes: B rows, L tokens of a response, K kept tokens, V vocabulary.
"""

import argparse
import random
from collections.abc import Sequence
from copy import deepcopy
from functools import partial

import torch
from rich.progress import track
from torch.nn.functional import cross_entropy

from raft_ray import models
from raft_ray.config import Config, settings
from raft_ray.data import read_table
from raft_ray.distill.balancers import EmaBalancer
from raft_ray.distill.losses import topk_kl
from raft_ray.generation.embed import make_embedder
from raft_ray.generation.requests import Completion, Request
from raft_ray.models.chat import Chat
from raft_ray.models.prompts import EncodedRow, PromptEncoder, load_teacher_template
from raft_ray.refine.refiner import Refiner, unrefined
from raft_ray.refine.roles import load_templates

FOR_A_SMALL_MODEL = [
    *("model.dtype=float32", "refine.by_kind=true", "refine.fuser=none", "refine.max_new_tokens=40"),
    *("rollout.max_new_tokens=24", "learner.global_batch_size=4", "learner.max_steps=30", "learner.lr=1e-4"),
    "distill.max_lambda=0.25",
]


@torch.no_grad()
def sample(model, chat: Chat, prompts: Sequence[list[int]], temperature: float, limit: int) -> list[list[int]]:
    """Returns the model's response to each prompt, up to and including the token that ends the turn."""
    width = max(map(len, prompts))
    ids = torch.tensor([[chat.end_id] * (width - len(prompt)) + prompt for prompt in prompts])
    mask = torch.tensor([[0] * (width - len(prompt)) + [1] * len(prompt) for prompt in prompts])
    sampling = {"do_sample": True, "temperature": temperature, "top_k": 0} if temperature else {"do_sample": False}
    written = model.generate(
        ids, attention_mask=mask, max_new_tokens=limit, eos_token_id=chat.end_id, pad_token_id=chat.end_id, **sampling
    )
    responses = written[:, width:].tolist()
    return [ids[: ids.index(chat.end_id) + 1] if chat.end_id in ids else ids for ids in responses]


def logits_of(model, prompt: list[int], response: list[int]) -> torch.Tensor:
    """Returns the logits [L, V] with which the model predicts each token of `response`."""
    return model(torch.tensor([prompt + response[:-1]]), logits_to_keep=len(response)).logits[0]


def complete(model, chat: Chat, requests: Sequence[Request], *, temperature, max_new_tokens, **_) -> list[Completion]:
    """Answers stage 1's requests. A run does this on vLLM engines."""
    responses = sample(model, chat, [chat.prompt(request.chat) for request in requests], temperature, max_new_tokens)
    return [Completion(chat.text(ids).strip(), truncated=ids[-1] != chat.end_id) for ids in responses]


def refine(config: Config, original, chat: Chat) -> list[dict]:
    """Stage 1 (Eqs. 1-4): the original model rewrites each gold answer. A refused rewrite leaves the gold answer."""
    rows = [unrefined(row) for row in read_table(config.data.train, config.data, split="train")]
    refiner = Refiner(
        config.refine,
        config.run.seed,
        make_embedder(config.refine.embedder),
        load_templates(config.refine),
        lambda role, name: partial(complete, original, chat),
    )
    refiner.rewrite(rows)
    if config.refine.fuser != "none":
        refiner.fuse(rows)
    return rows


def distillation_loss(config: Config, student, teacher, row: EncodedRow, response: list[int]) -> torch.Tensor:
    """Eqs. 6-10: the teacher, whose prompt shows the answer, scores the tokens that the student sampled without it."""
    with torch.no_grad():
        teacher_LV = logits_of(teacher, row.teacher_prompt, response).log_softmax(-1)
    logprobs_BLK, ids_BLK = teacher_LV[None].topk(min(config.distill.top_k, teacher_LV.shape[-1]))
    student_BLV = logits_of(student, row.prompt, response)[None]
    return topk_kl(student_BLV, ids_BLK, logprobs_BLK, torch.ones(1, len(response)), config.distill.temperature)


def train(config: Config, student, teacher, chat: Chat, rows: list[EncodedRow]) -> list[float]:
    """Stage 2: minimises `L_SFT + λ · L_KL`, and returns each step's cross-entropy."""
    learner, rollout = config.learner, config.rollout
    optimizer = torch.optim.AdamW(student.parameters(), lr=learner.lr, weight_decay=learner.weight_decay)
    balancer = EmaBalancer(config.distill.ema_beta, max_lambda=config.distill.max_lambda)
    history = []
    for _ in track(range(learner.max_steps), "Stage 2"):
        batch = random.sample(rows, min(len(rows), learner.global_batch_size))

        # Eq. 5: the cross-entropy of the refined answers.
        sft = [cross_entropy(logits_of(student, row.prompt, row.answer), torch.tensor(row.answer)) for row in batch]
        sft = torch.stack(sft).mean()

        responses = sample(student, chat, [row.prompt for row in batch], rollout.temperature, rollout.max_new_tokens)
        kl = [distillation_loss(config, student, teacher, *pair) for pair in zip(batch, responses, strict=True)]
        kl = torch.stack(kl).mean()

        # Eqs. 11-12: λ is the ratio of the two losses' moving averages.
        (sft + balancer.update(sft.item(), kl.item()) * kl).backward()
        torch.nn.utils.clip_grad_norm_(student.parameters(), 1.0)
        optimizer.step()
        optimizer.zero_grad()
        history.append(sft.item())
    return history


def main() -> list[float]:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("table")
    parser.add_argument("out", help="the folder of the trained model")
    parser.add_argument("overrides", nargs="*", metavar="KEY=VALUE")
    arguments = parser.parse_args()
    config = settings.load("raft", [*FOR_A_SMALL_MODEL, f"data.train={arguments.table}", *arguments.overrides])
    random.seed(config.run.seed)
    torch.manual_seed(config.run.seed)

    folder = models.settled(models.source(config.model))
    chat = models.load_chat(folder, config.model)
    original = models.load_model(folder, config.model).eval().requires_grad_(False)

    refined = refine(config, original, chat)
    for row in refined:
        print(f"{row['answer']} -> {row['fused']}")

    context, template = models.model_context(folder, config.model), load_teacher_template(config.teacher)
    encoder = PromptEncoder(chat, context, config.rollout.max_new_tokens, template)
    rows = [encoder.row(row["row"], row["messages"], row["fused"]) for row in refined]
    student = deepcopy(original).requires_grad_(True)
    history = train(config, student, original, chat, rows)

    for row, ids in zip(refined, sample(student, chat, [row.prompt for row in rows], 0.0, 40), strict=True):
        print(row["prompt"], chat.text(ids))
    student.save_pretrained(arguments.out)
    chat.tokenizer.save_pretrained(arguments.out)
    return history


if __name__ == "__main__":
    main()
