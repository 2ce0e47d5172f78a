"""Validation sets and engines for tests that need no model."""

from raft_ray.config import Config, DomainMetric
from raft_ray.data import Row
from raft_ray.evaluate.probing import make_probes
from raft_ray.evaluate.questions import Questions
from raft_ray.evaluate.validation import ValidationSet
from raft_ray.generation.requests import Completion


class TwoTokens:
    """Stands in for a chat template."""

    def prompt(self, chat):
        return [1, 2]


def validation_set(general=1, answers=(), **options):
    """Asks `general` prompts, and a question for each of `answers`. Question N is "N?", and all limits are 4."""
    config = Config()
    config.eval.domain_metric, config.eval.entailment_model = DomainMetric.contains, None
    config.eval.domain_max_new_tokens = config.eval.general_max_new_tokens = 4
    rows = [Row(n, n + 1, [{"role": "user", "content": f"{n}?"}], one, [one]) for n, one in enumerate(answers)]
    asked = Questions(rows, [], ["Hi"] * general, during_training=True)
    return ValidationSet(make_probes(config, asked, TwoTokens()), {"asked": [general, list(answers)]}, **options)


def done(batch, say=lambda question, limit: "a", tokens=1, chat=None, context=100):
    """Returns the result of a batch for a model whose answers need so many `tokens`."""

    def generate(requests, **_):
        return [
            Completion(say(one.chat[-1]["content"], one.limit), tokens > one.limit, token_ids=[7]) for one in requests
        ]

    return batch.run(generate, chat or TwoTokens(), context)


def completed(run, *arguments, **options):
    while batch := run.take():
        run.finished(done(batch, *arguments, **options))
    return run
