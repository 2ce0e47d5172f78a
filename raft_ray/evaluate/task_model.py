"""The model that lm-eval's evaluator calls. It turns lm-eval's requests into token ids for one of the run's engines."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, NamedTuple

from lm_eval.api.model import TemplateLM
from lm_eval.models.utils import handle_stop_sequences, normalize_gen_kwargs, postprocess_generated_text
from lm_eval.utils import get_rolling_token_windows, make_disjoint_window

from raft_ray.models.chat import Chat

MAX_NEW_TOKENS = 256
"""lm-eval's limit for a task that has none."""
MAX_LABELS = 128
"""The most tokens whose log-probabilities vLLM returns by their ids."""


class TaskRequest(NamedTuple):
    """A request to an engine: token ids, and the keywords of vLLM's `SamplingParams`."""

    prompt: list[int]
    wanted: dict[str, Any]


class Read(NamedTuple):
    """The engine's answer to a `TaskRequest`."""

    text: str
    prompt_logprobs: list[tuple[float, bool]]
    """For each token of the prompt but the first, its log-probability and whether it is the likeliest one."""
    next_logprobs: dict[int, float]
    """The log-probabilities of the tokens that were asked for after the prompt, and of the likeliest one."""


class TaskModel(TemplateLM):
    """Answers lm-eval's requests as its own vLLM model does.

    Args:
        read: has the engine answer the requests, in order.
        context: the tokens that the engine holds. Longer prompts lose their beginning, and `shortened` counts them.
        thinks: the model's thinking is removed from its answers.
    """

    def __init__(
        self, read: Callable[[Sequence[TaskRequest]], list[Read]], chat: Chat, context: int, *, thinks: bool = False
    ) -> None:
        super().__init__()
        self._read, self._chat, self._context, self._thinks = read, chat, context, thinks
        self.tokenizer: Any = chat.tokenizer
        self.shortened = 0

    @property
    def eot_token_id(self) -> int:
        return int(self.tokenizer.eos_token_id)

    @property
    def prefix_token_id(self) -> int:
        return self.eot_token_id if self.tokenizer.bos_token_id is None else int(self.tokenizer.bos_token_id)

    @property
    def tokenizer_name(self) -> str:
        return "model"

    def apply_chat_template(self, chat_history: list[dict[str, str]], add_generation_prompt: bool = True) -> str:
        if add_generation_prompt:
            return str(self.tokenizer.decode(self._chat.prompt(chat_history)))
        return self.apply_chat_template(chat_history[:-1]) + chat_history[-1]["content"]

    def tok_encode(self, string: str, add_special_tokens: bool | None = None, **_: Any) -> list[int]:
        if add_special_tokens is None:  # A chat template writes the opening token itself.
            add_special_tokens = not (self.tokenizer.bos_token and string.startswith(self.tokenizer.bos_token))
        return list(self.tokenizer.encode(string, add_special_tokens=add_special_tokens))

    def _loglikelihood_tokens(self, requests: list[Any], **_: Any) -> list[tuple[float, bool]]:
        """Choices of one token share a request, which needs the logits of a single position and can reuse a prefix."""
        labels: dict[tuple[int, ...], list[int]] = defaultdict(list)
        longer = {}
        for place, (_, context, continuation) in enumerate(requests):
            if len(continuation) == 1 and len(labels[tuple(context)]) < MAX_LABELS:
                labels[tuple(context)].append(place)
            else:
                longer[place] = TaskRequest(self._fitted([*context, *continuation], 1), {"prompt_logprobs": 1})
        readings = [
            TaskRequest(
                self._fitted(list(context), 1), {"logprob_token_ids": sorted({requests[at][2][0] for at in places})}
            )
            for context, places in labels.items()
        ]
        answers = iter(self._read([*readings, *longer.values()]))
        found = {}
        for places, answer in zip(labels.values(), answers, strict=False):
            for place in places:
                logprob = answer.next_logprobs[requests[place][2][0]]
                found[place] = logprob, logprob == max(answer.next_logprobs.values())
        for place, answer in zip(longer, answers, strict=True):
            own = answer.prompt_logprobs[max(0, len(answer.prompt_logprobs) - len(requests[place][2])) :]
            found[place] = sum(logprob for logprob, _ in own), all(is_likeliest for _, is_likeliest in own)
        return [found[place] for place in range(len(requests))]

    def loglikelihood_rolling(self, requests: list[Any], disable_tqdm: bool = False) -> list[float]:
        size = self._context - 2  # The engine needs room for the token before a window, and for one after it.
        tokens = (self.tok_encode(request.args[0]) for request in requests)
        texts = [list(get_rolling_token_windows(ids, self.prefix_token_id, size, 1)) for ids in tokens]
        windows = [(None, *make_disjoint_window(window)) for text in texts for window in text]
        found = iter(self._loglikelihood_tokens(windows))
        return [sum(logprob for logprob, _ in islice(found, len(text))) for text in texts]

    def generate_until(self, requests: list[Any], disable_tqdm: bool = False) -> list[str]:
        readings, stops = [], []
        for text, given in (request.args for request in requests):
            wanted = dict(normalize_gen_kwargs(given, default_max_gen_toks=MAX_NEW_TOKENS))
            stops.append(handle_stop_sequences(wanted.pop("until", None), eos=self.tokenizer.eos_token))
            limit = min(int(wanted.pop("max_gen_toks")), self._context // 2)
            wanted.pop("do_sample", None)
            wanted |= {"max_tokens": limit, "detokenize": True, "stop_token_ids": self._chat.stop_ids}
            # A stop such as a blank line may stand within the thinking.
            wanted["stop"] = [] if self._thinks else list(filter(None, stops[-1]))
            readings.append(TaskRequest(self._fitted(self.tok_encode(text), limit), wanted))
        end = "</think>" if self._thinks else None
        answers = zip(self._read(readings), stops, strict=True)
        return [postprocess_generated_text(answer.text, until, end) for answer, until in answers]

    def _fitted(self, ids: list[int], new_tokens: int) -> list[int]:
        room = self._context - new_tokens
        self.shortened += len(ids) > room
        return ids[-room:]
