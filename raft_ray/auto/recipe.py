"""Chooses a run's target, token limits, batch size, passes and learning rate (`docs/auto.md`)."""

import math
from dataclasses import replace
from operator import attrgetter

from raft_ray.auto.measurement import choose_validation_steps
from raft_ray.auto.people import choose_messages
from raft_ray.auto.protection import has_long_answers
from raft_ray.config import Config, Divergence, DomainMetric, Method, RehearsalKind, ShowReference, Target, Teaches
from raft_ray.config.choices import Chooser
from raft_ray.config.common import SMALL_MODEL
from raft_ray.config.method import BUILTIN
from raft_ray.config.resume import stored_settings
from raft_ray.config.scope import Scope
from raft_ray.data.answer_kinds import AnswerKind
from raft_ray.distill.learned_rows import PASSES
from raft_ray.distill.order import RowOrder
from raft_ray.generation.embed import WORDLLAMA
from raft_ray.generation.token_limits import highest_limit
from raft_ray.models.entailment import MULTILINGUAL_MODEL
from raft_ray.planning.workload import InputProfile
from raft_ray.storage.files import home
from raft_ray.synthesis.rehearsal import builtin_prompts
from raft_ray.system.hub import split_revision

MEASURED_PARAMETERS = 135e6
MEASURED_RATE = 2.5e-4
"""The first guess of the learning rate for a model of `MEASURED_PARAMETERS`."""
RATE_EXPONENT = 0.9
"""The guess falls with this power of the model's size, to the customary 1.5e-5 at 3B parameters."""
LORA_FACTOR = 10
MAX_RATE = 1e-3
SOLUTION_RATE = 1.5e-4
"""The rate of an adapter on the model's own solutions, up to `SOLUTION_PARAMETERS`. It falls with the square root of a
larger model's size, to the customary 5e-5 at 3B parameters."""
SOLUTION_PARAMETERS = 3.5e8

MEMORISING_EPOCHS = {AnswerKind.facts: 10, AnswerKind.prose: 12, AnswerKind.formal: 12}
"""Knowledge is learned row by row, so each row must be seen often."""
MEMORISED_ROWS = 2000
"""Larger tables get fewer epochs, down to the paper's three."""
MIN_STEPS = 50
MIN_FURTHER_STEPS = 20
"""A model that is taught more has learned the form of the answers already."""
MAX_EPOCHS = 20
LEARNED_AT = 0.8
LONG_ANSWER_EPOCHS = 20
LONG_ANSWER_STEPS = 1500
"""Long answers may take this many epochs, within this many steps. Their training ends once all are learned."""
LONG_ANSWER_LEARNED_AT = 0.5
"""Hundreds of tokens seldom reach `LEARNED_AT` together. From this probability on, greedy decoding gives the answer."""
FALLBACK_MODEL = SMALL_MODEL
"""The smallest model tried that joins nearly every question and terse answer into a faithful sentence."""
SENTENCE_ATTEMPTS = 4
PROSE_ATTEMPTS = 2
SOLUTION_ATTEMPTS = 4
USUAL_SOLUTION_TOKENS = 248
"""Stands for the usual length of the solutions, which are not written yet. Their limit is then 512 tokens."""
MAX_DOMAIN_EPOCHS = 4
"""However small a domain set is, more passes would only memorise its rows."""
DISTILLED_PARAMETERS = 3e9
"""The paper measured the answer-conditioned teacher from this size on. Smaller models have not gained from it."""
WORDLLAMA_TAU = 0.7
"""The paper's 0.8 refuses a tenth of the faithful rewrites on this embedder's scale."""
MIN_ROLLOUT_TOKENS = 24
DAMPED_PROMPTS = 96
"""Damping needs about this many rehearsal prompts to tell which directions general text uses."""
REHEARSED_TOKENS = (32, 64, 128)
"""The lengths of rehearsed answers. They are few, so that most tables find these answers in the user's cache."""
TERSE_TOKENS = 10
TERSE_WEIGHT = 4
"""The weight of rehearsal beside answers of up to `TERSE_TOKENS` tokens."""
DOCUMENT_EPOCHS = 5
"""Each sentence of a document stands in several rows, so fewer passes are needed than for a table."""
CONTEXT_FRAME_TOKENS = 64
"""Room for the words that introduce a row's context to the teacher."""
OTHER_PROMPT_TOKENS = 512
"""Room for a general prompt in the chat template, or for the instruction and the examples of stage 1."""
THINKING_TOKENS = 1024
"""Added to each token limit of a model that thinks before it answers."""
ROLLOUT_KEYS = (
    *("rollout.actors", "rollout.max_actors", "rollout.sleep_mode", "teacher.path", "teacher.reference_dropout"),
    *("sync.max_staleness", "sync.in_flight", "sync.backend", "sync.adapter"),
)
"""A user who changes one of these expects rollouts."""


def choose_teaching(chooser: Chooser, profile: InputProfile) -> None:
    """Stores what the table teaches in `data.teaches`, and tells the user the reason and how to change it."""
    if not profile.rows:
        return
    chooser.config.data.teaches = profile.teaches
    if profile.teaches is Teaches.skill:
        what = "a domain" if profile.is_domain_set else "a skill"
        otherwise = "If the rows themselves must be remembered, set data.teaches=knowledge"
    else:
        what = "knowledge"
        otherwise = "If the rows are examples of a task, set data.teaches=skill"
    decision = f"The table teaches {what}, since {profile.teaches_reason}: data.teaches={profile.teaches}"
    chooser.lines.append(f"{decision}. {otherwise}")


def choose_nli_models(chooser: Chooser, profile: InputProfile) -> None:
    """Stores the table's language, and outside English proposes the multilingual NLI model or says what is left out."""
    if profile.rows:
        chooser.propose({"data.language": profile.language}, "The words that are not names show the language")
    if profile.is_english:
        return
    language = f"The table's language is '{profile.language}'"
    if profile.nli_model == MULTILINGUAL_MODEL:
        chooser.propose(
            dict.fromkeys(("refine.entailment_model", "eval.entailment_model"), MULTILINGUAL_MODEL), language
        )
    else:
        chooser.lines.append(f"{language}, which no NLI model reads, so answers are matched word for word")


def choose_solving(chooser: Chooser, profile: InputProfile, scope: Scope) -> InputProfile:
    """Proposes that stage 1 solves the rows' problems, and returns a profile whose answers are as long as solutions."""
    config = chooser.config
    wants_bare = config.eval.domain_metric is DomainMetric.exact or profile.has_choices
    refines = scope.of(config).refine.enabled and not (profile.is_refined or profile.has_thinking)
    if profile.has_problems and refines and config.target is not Target.gold and not wants_bare:
        reason = (
            "The answers are the results of problems, so the model is trained on solutions of its own that reach them"
        )
        chooser.propose({"refine.solve": True}, reason, matters=True)
    if config.refine.solve and refines:
        chooser.propose({"refine.attempts": SOLUTION_ATTEMPTS}, "The shortest right one of several solutions is kept")
    elif not profile.lacks_answers:
        return profile
    usual = max(profile.train.usual_answer, USUAL_SOLUTION_TOKENS)
    longest = max(profile.train.longest_answer, math.ceil(rewrite_tokens(usual)))
    return replace(profile, train=replace(profile.train, usual_answer=usual, longest_answer=longest))


def choose_target(chooser: Chooser, profile: InputProfile, scope: Scope) -> None:
    """Proposes training on the data's own answers (`distill.target=gold`) if they should not or will not be rewritten.

    That holds for labels, code and formulas, for the answers of a task that the model itself would rewrite, for terse
    facts that must stay bare, outside English, and when stage 1, which rewrites answers, does not run. It never holds
    for problems that stage 1 solves.
    """
    config = chooser.config
    if not profile.rows or profile.is_refined:
        return
    if config.refine.solve and scope.of(config).refine.enabled:
        return
    if profile.lacks_answers:
        return chooser.propose({"distill.target": Target.gold}, "The prompts have no answers for stage 1 to refine")
    if profile.is_documents and config.refine.rewriter == "self":
        values: dict[str, object] = {"distill.target": Target.gold}
        if "distill.target" in config.run.auto and profile.contexts == profile.rows:
            config.refine.enabled = False
        return chooser.propose(values, "The answers about the documents stay as they are")
    if config.distill.method.spec.samples:
        _choose_gold(chooser, profile, scope)
    if config.target is Target.gold and Scope.TRAIN in scope:
        return
    if config.refine.embedder == WORDLLAMA:
        chooser.propose({"refine.tau": WORDLLAMA_TAU}, "The filter's threshold suits the embedder")
    if profile.kind is not AnswerKind.facts:
        if profile.is_domain_set:
            chooser.propose({"refine.may_omit": True}, "A true rewrite may be shorter, since no row is memorised")
        chooser.propose({"refine.attempts": PROSE_ATTEMPTS}, "A refused rewrite is written again")
        return
    values = {"refine.attempts": SENTENCE_ATTEMPTS}
    if config.refine.rewriter == "self" and split_revision(config.model.path)[0] != FALLBACK_MODEL:
        values["refine.fallback_model"] = FALLBACK_MODEL
    chooser.propose(values, "Terse facts are trained as whole sentences")


def _choose_gold(chooser: Chooser, profile: InputProfile, scope: Scope) -> None:
    config = chooser.config
    gold = {"distill.target": Target.gold}
    rewrites_itself = config.refine.rewriter == "self" and Scope.TRAIN in scope
    if profile.kind is AnswerKind.labels and not profile.has_problems:
        chooser.propose(gold, "The answers are labels, which stay as they are")
    elif profile.teaches is Teaches.skill and not profile.is_domain_set and rewrites_itself:
        chooser.propose(gold, "The answers show the form that the task asks for, and stay as they are")
    elif profile.kind is AnswerKind.prose and rewrites_itself and config.distill.pool.rows:
        chooser.propose(gold, "The answers are the owner's own words, and stay as they are")
    elif profile.kind is AnswerKind.facts and rewrites_itself and (why := _why_bare(config, profile)):
        chooser.propose(gold, f"The answers are terse facts, which stay as they are, since {why}")
    elif profile.kind is AnswerKind.formal or profile.has_thinking:
        chooser.propose(gold, "The answers are code, formulas or worked solutions, which stay as they are")
    elif rewrites_itself and not profile.is_english:
        chooser.propose(gold, "The answers stay as they are, since no guard finds faulty grammar outside English")
    elif not scope.of(config).refine.enabled:
        chooser.propose(gold, "Stage 1 does not run")


def _why_bare(config: Config, profile: InputProfile) -> str | None:
    """Returns the reason, if there is one, for which terse facts must not become sentences."""
    if config.eval.domain_metric is DomainMetric.exact or profile.has_choices:
        return "the test asks for bare answers"
    if config.model.thinking:
        return "the model thinks before it answers"
    return None if profile.is_english else "only English sentences can be checked"


def choose_no_sampling(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes to train the rows by their cross-entropy alone, which needs no rollouts.

    The KL on the rows stays if each has a context of its own, for a model that thinks, on the refined answers of a
    domain set from `DISTILLED_PARAMETERS` on, and if the user has set the method, a balance of the two losses
    or one of `ROLLOUT_KEYS`.
    """
    config = chooser.config
    is_open = {"distill.method", "distill.balance", "distill.fixed_lambda", "distill.off_policy"} <= set(
        config.run.auto
    )
    needs_teacher = (2 * profile.contexts > profile.rows and not profile.is_documents) or config.model.thinking
    needs_teacher |= config.names_teacher
    is_refined_domain = (profile.is_domain_set or config.refine.solve) and config.target is not Target.gold
    needs_teacher |= is_refined_domain and profile.parameters >= DISTILLED_PARAMETERS
    wants_rollouts = any(attrgetter(key)(config) != attrgetter(key)(Config()) for key in ROLLOUT_KEYS)
    if profile.rows and config.plan.shows_reference and is_open and not (needs_teacher or wants_rollouts):
        values = {"distill.method": Method.sft_plus if config.target is Target.gold else Method.sdft_plus}
        chooser.propose(values, "The rows are trained by their cross-entropy alone, without stage 2", matters=True)


def choose_context_teacher(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes that the teacher reads the rows' contexts, and for documents that it scores the rows' own answers."""
    config = chooser.config
    if not config.plan.shows_reference or 2 * profile.contexts <= profile.rows:
        return
    if config.teacher.reference is ShowReference.auto:
        config.teacher.reference = ShowReference.context
        chooser.lines.append("The teacher reads each row's context: teacher.reference=context")
    rehearsal = config.distill.rehearsal
    may_store = not rehearsal.rows or rehearsal.kind is RehearsalKind.replay_kl
    if profile.is_documents and may_store and config.teacher.reference is ShowReference.context:
        chooser.propose(
            {"distill.off_policy": True}, "It scores each answer once, so a passage is read only a few times"
        )


def choose_tail_bucket(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes a bucket for the tokens outside the teacher's top K, if the divergence is the rows' only loss.

    Neither a renormalised divergence nor a cross-entropy would then stop the student from moving to those tokens.
    """
    if profile.lacks_answers and chooser.config.distill.divergence is not Divergence.sampled:
        chooser.propose({"distill.tail_bucket": True}, "Without answers, only the KL holds unlikely tokens down")


def rewrite_tokens(answer: int) -> float:
    """Returns the tokens that a faithful rewrite of an answer with `answer` tokens may have."""
    return 2 * answer + 16


def choose_limits(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes token limits that hold the answers, and a context that holds the teacher's longest prompt."""
    config = chooser.config
    prompt = max(profile.train.longest_prompt, profile.test.longest_prompt)
    answer = max(profile.train.longest_answer, profile.test.longest_answer)
    if not answer:
        return
    thinking = THINKING_TOKENS if config.model.thinking else 0
    usual = profile.train.usual_answer

    def limit(tokens: float) -> int:
        return min(8 * math.ceil((tokens + thinking) / 8), profile.context // 2)

    limits = {
        # The student learns to stop where the domain's answers do, so rehearsal must reach about that far.
        "distill.rehearsal.max_new_tokens": limit(min(REHEARSED_TOKENS, key=lambda tokens: abs(tokens - usual))),
        "eval.domain_max_new_tokens": limit(1.25 * answer + 32),
    }
    if config.plan.uses_distillation:
        # A step waits for its longest response. The cross-entropy covers the whole answer in any case.
        least = 16 if profile.teaches is Teaches.skill else MIN_ROLLOUT_TOKENS
        limits["rollout.max_new_tokens"] = limit(usual if profile.lacks_answers else max(usual / 2, least))
    if config.target is not Target.gold:
        limits["refine.max_new_tokens"] = limit(rewrite_tokens(usual))
    chooser.propose(limits, f"Most answers have up to {usual} tokens, and the longest has {answer}")
    if config.distill.rehearsal.rows and usual and not config.distill.damping.rank:
        # The cross-entropy is a mean over an answer's tokens, so each token of a long answer pulls less.
        weight = float(min(max(round(TERSE_WEIGHT * TERSE_TOKENS / usual), 1), TERSE_WEIGHT))
        chooser.propose({"distill.rehearsal.weight": weight}, "Rehearsal is weighted to balance answers of this length")
    # The teacher reads the question and the reference once per earlier turn.
    needed = (config.teacher.reference_turns + 1) * (prompt + answer) + config.plan.longest_rollout
    if context := max(profile.train.longest_context, profile.test.longest_context):
        needed = max(needed, CONTEXT_FRAME_TOKENS + context + prompt + config.eval.domain_max_new_tokens)
    longest_general = max(
        config.eval.ifeval_max_new_tokens, config.eval.general_max_new_tokens, config.plan.longest_rollout
    )
    needed = max(
        needed, prompt + highest_limit(config.eval.domain_max_new_tokens), longest_general + OTHER_PROMPT_TOKENS
    )
    if config.target is not Target.gold:
        needed = max(needed, OTHER_PROMPT_TOKENS + prompt + usual + config.refine.max_new_tokens)
    if config.run.earlier:  # The earlier rows must fit as well.
        needed = max(needed, stored_settings(home(config.run.earlier)).model.context or profile.context)
    room = {"model.context": min(profile.context, 256 * math.ceil(needed / 256))}
    if prompt > config.data.max_prompt:
        room["data.max_prompt"] = room["model.context"]
    if answer > config.data.max_answer:
        room["data.max_answer"] = room["model.context"]
    chooser.propose(room, f"The longest prompt has {prompt} tokens")


def choose_batches(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes the batch size, the epochs, and the amounts of rewording and rehearsal that go with them."""
    if not (rows := profile.rows):
        return
    config, learner = chooser.config, chooser.config.learner
    is_skill = profile.teaches is Teaches.skill
    batch = 8 if rows <= 1000 else 16 if rows <= 10_000 else 32
    chats = rows - profile.later_turns
    batch = learner.num_workers * math.ceil(min(batch, rows) * chats / rows / learner.num_workers)
    counted = f"{rows:,} turns in {chats:,} chats" if profile.later_turns else f"{rows:,} rows"
    replays_each = config.distill.method.spec.rehearsal and config.distill.rehearsal.rows == learner.global_batch_size
    chooser.propose(
        {"learner.global_batch_size": batch},
        f"There are {counted}{' to train' if is_skill else ''}",
        matters=bool(profile.later_turns),
    )
    if replays_each:
        config.distill.rehearsal.rows = learner.global_batch_size

    min_steps = MIN_FURTHER_STEPS if config.run.earlier else MIN_STEPS
    for_min_steps = min(MAX_EPOCHS, math.ceil(min_steps * learner.global_batch_size / chats))
    if not is_skill and profile.kind and (usual_epochs := MEMORISING_EPOCHS.get(profile.kind)):
        usual_epochs = DOCUMENT_EPOCHS if profile.is_documents else usual_epochs
        epochs = max(3, min(usual_epochs, usual_epochs * MEMORISED_ROWS // rows), for_min_steps)
        if has_long_answers(profile):
            epochs = max(epochs, min(LONG_ANSWER_EPOCHS, LONG_ANSWER_STEPS * learner.global_batch_size // chats))
        fewer = f", with fewer epochs than the {usual_epochs} of a small table" if epochs < usual_epochs else ""
        chooser.propose({"learner.epochs": epochs}, f"Knowledge is learned row by row{fewer}")
        if (learner.epochs > 1 or config.distill.pool.rows) and config.distill.method.key == Method.raft:
            choose_messages(chooser, profile)
    else:
        if config.refine.solve or profile.is_domain_set:
            for_min_steps = min(for_min_steps, MAX_DOMAIN_EPOCHS)
        epochs = max(1 if config.refine.solve or profile.lacks_answers else _skill_epochs(profile), for_min_steps)
        taught = "domain" if profile.is_domain_set else "skill"
        chooser.propose({"learner.epochs": epochs}, f"The rows teach one {taught} together")

    if not is_skill and learner.epochs > PASSES:
        learned_at = LONG_ANSWER_LEARNED_AT if has_long_answers(profile) else LEARNED_AT
        chooser.propose({"learner.learned_at": learned_at}, "Rows that are learned need fewer steps")

    steps = RowOrder(chats, learner.global_batch_size, learner.epochs, config.run.seed, learner.max_steps).steps
    schedule = {"learner.warmup_steps": min(steps // 15, 100)}
    if rehearsed := config.distill.rehearsal.rows:
        # Each prompt is answered about twice.
        least = min(DAMPED_PROMPTS, 2 * steps) if config.distill.damping.rank else 0
        schedule["distill.rehearsal.count"] = max(rehearsed, least, min(rehearsed * steps // 2, 2000))
    chooser.propose(schedule, f"The training has {steps:,} steps")
    _limit_rehearsal_weight(chooser, steps)
    if rehearsed and config.distill.rehearsal.count <= len(builtin_prompts()):
        chooser.propose({"distill.rehearsal.prompts": BUILTIN}, "The shipped general prompts are enough for it")
    choose_validation_steps(chooser, steps)


def _limit_rehearsal_weight(chooser: Chooser, steps: int) -> None:
    """Gives a stored answer that is rehearsed more than once no more weight than a row of the table has.

    Adam goes on along a heavier row's gradient for many steps, which moves that one answer far past the original. When
    the row comes again, `distill.rehearsal.max_drift` would take that for the model's drift, and lower the rate.
    """
    config, rehearsal = chooser.config, chooser.config.distill.rehearsal
    recurs = rehearsal.rows * steps > rehearsal.count * rehearsal.every
    weight = float(f"{rehearsal.rows / config.learner.global_batch_size:.2g}")
    if config.distill.damping.rank and config.keeps_answers and recurs and weight < rehearsal.weight:
        reason = "The rehearsed answers recur, so their weight is lowered to that of a row"
        chooser.propose({"distill.rehearsal.weight": weight}, reason)


def _skill_epochs(profile: InputProfile) -> int:
    if profile.rows > 10_000:
        return 1
    return 2 if profile.rows > 1000 or profile.kind in (AnswerKind.labels, AnswerKind.formal) else 3


def choose_rate(chooser: Chooser, profile: InputProfile) -> None:
    """Proposes to measure the peak learning rate, from a first guess that suits the model's size."""
    if not profile.rows:
        return
    config = chooser.config
    if (config.refine.solve or profile.lacks_answers) and config.learner.lora.rank and not config.distill.damping.rank:
        # The measurement aims at a fall of the loss, which has little room on the model's own texts.
        rate = SOLUTION_RATE * min(1.0, SOLUTION_PARAMETERS / profile.parameters) ** 0.5
        return chooser.propose({"learner.lr": float(f"{rate:.2g}")}, "The model's own solutions need small steps")
    rate = MEASURED_RATE * (MEASURED_PARAMETERS / profile.parameters) ** RATE_EXPONENT
    if config.learner.lora.rank:
        rate *= LORA_FACTOR
    values: dict[str, object] = {"learner.lr": float(f"{min(rate, MAX_RATE):.2g}")}
    reason = f"The model has {profile.parameters / 1e6:,.0f} million parameters"
    if {"learner.lr", "learner.measure_lr"} <= set(chooser.config.run.auto):
        values["learner.measure_lr"] = True
        reason = "The learning rate is measured before the first step, from a guess"
    chooser.propose(values, reason)
