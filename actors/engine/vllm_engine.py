"""One vLLM engine in the calling process: token ids in, token ids out.

Used by rollout actors, stage 1 and the evaluation alike. Sampling is deterministic: the same engine, weights, list of
prompts and seed give the same tokens. Its weights can be replaced while it lives (`actors.engine.weight_sync`).
"""

from __future__ import annotations

import gc
import os
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from inspect import signature
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

import numpy as np
from filelock import FileLock
from pydantic import ValidationError

from actors.engine import frozen_backups
from actors.engine.cpu_backend import (
    fuse_norms,
    heed_routing_biases,
    inspect_models_here,
    keep_half_weights,
    release_unpacked_weights,
    repack,
    smallest_block,
    unpack_experts,
)
from actors.engine.support import check_imports
from actors.runtime.cluster import use_threads
from raft_ray import models
from raft_ray.config import Dtype, LoraConfig, ModelConfig, RolloutConfig, SyncBackend
from raft_ray.config.keys import nearest
from raft_ray.config.library_options import refused_option, with_options
from raft_ray.config.references import shown
from raft_ray.errors import ConfigError, RaftError, first_line
from raft_ray.generation.requests import SampledTokens
from raft_ray.models import rope
from raft_ray.models.adapters import FIELDS
from raft_ray.models.architectures import has_recurrent_layers, trained_part
from raft_ray.models.locations import tokenizer_folder
from raft_ray.models.weight_files import settle_tie
from raft_ray.system.vllm_defaults import SHARED_GPU_SEQUENCES, VLLM_DEFAULTS

if TYPE_CHECKING:
    from torch import Tensor
    from vllm import RequestOutput, SamplingParams, TokensPrompt

    from actors.engine.weights import PackedWeights


ADAPTER = ("learner", 1)
"""The name and id under which vLLM holds the single LoRA adapter."""
FREE_SHARE = 0.97
"""The largest fraction of a GPU's free memory that a vLLM engine takes."""


def gpu_start_lock() -> FileLock:
    """Returns the lock that a process holds while it loads a model beside engines that start on its GPUs.

    vLLM counts the memory that other processes take or free during its start as its own.
    """
    gpus = os.environ.get("CUDA_VISIBLE_DEVICES", "").replace("/", "-")
    return FileLock(Path(tempfile.gettempdir(), f"raft-ray-gpu-{gpus}.lock"))


def _check_option_names(options: Iterable[str]) -> None:
    """Raises `ConfigError` for a name in `rollout.vllm` that the installed vLLM does not know."""
    from vllm import LLM, EngineArgs

    known = {*signature(LLM).parameters, *signature(EngineArgs).parameters}
    for name in options:
        if name not in known:
            raise ConfigError(f"rollout.vllm.{name}: vLLM has no such option{nearest(name, known) or '; leave it out'}")


class FairLock:
    """A thread lock that goes to a waiting thread before the releasing thread can acquire it again."""

    def __init__(self) -> None:
        self._held, self._next = threading.Lock(), threading.Lock()

    def __enter__(self) -> None:
        with self._next:  # One thread waits here for the holder; all others queue on `_next`.
            self._held.acquire()

    def __exit__(self, *error: object) -> None:
        self._held.release()

    def give_way(self) -> None:
        """Releases the lock to a waiting thread, if any, and acquires it again."""
        self.__exit__()
        self.__enter__()


class Engine:
    """A vLLM `LLM` that lives in this process; on several GPUs it has a worker process for each.

    Threads take turns: one may replace the weights inside `paused` while another generates. It is no `AsyncLLM`, whose
    requests reach another process at times that vary: which of them share a forward pass decides what a call's seed
    draws for each, so the same seed would not be the same tokens.

    Args:
        folder: the model's folder, or another of its names (`raft_ray.models.locations`).
        resources: the `rollout` config section, which sets threads, GPUs and memory.
        context: longest prompt + response in tokens.
        own_seeds: prompts may have seeds of their own. On the CPU vLLM then must not use chunked prefill: its
            random generators there cannot rewind, which a partly prefilled prompt requires.
        weight_sync: how the weights will be replaced before the first use, if they will. The engine then starts with
            random ones: a weight that an update omits then cannot pass for a correct one.
        adapter: the config of the LoRA adapter that `swap_adapter` must load before use; None serves full weights.
        in_flight: weights may arrive during generation, so vLLM must not schedule the next tokens in advance.
        mapped: weights that are mapped from the model's files. On a CPU, a large model's layers that equal them keep no
            copy of their own.

    Example:
        engine = Engine(folder, config.model, config.rollout, context=2048)
        (sampled,) = engine.generate([chat.prompt(messages)], max_new_tokens=64, temperature=0, stop_ids=chat.stop_ids)
    """

    def __init__(
        self,
        folder: str,
        model: ModelConfig,
        resources: RolloutConfig,
        *,
        context: int,
        own_seeds: bool = False,
        weight_sync: SyncBackend | None = None,
        adapter: LoraConfig | None = None,
        in_flight: bool = False,
        mapped: Sequence[Tensor] = (),
    ) -> None:
        # vLLM reads these when it is imported; in one process an engine starts in 3 s instead of 27 s.
        os.environ.setdefault("VLLM_ENABLE_V1_MULTIPROCESSING", "0")
        os.environ.setdefault("VLLM_LOGGING_LEVEL", "WARNING")
        for name, default in VLLM_DEFAULTS.items():
            os.environ.setdefault(name, default)
        # With these set, vLLM could resolve a name to a different model than the learners do.
        for name in ("VLLM_USE_MODELSCOPE", "VLLM_MODEL_REDIRECT_PATH"):
            os.environ.pop(name, None)
        if resources.threads is not None:
            os.environ["VLLM_CPU_OMP_THREADS_BIND"] = "nobind"
            os.environ["OMP_NUM_THREADS"] = str(resources.threads)
        import torch

        on_gpu = torch.cuda.is_available()
        if not on_gpu:
            use_threads(resources.threads)
            # vLLM's sampler has functions of microseconds that would first be compiled, for seconds. torch reads the
            # variable once, and transformers has often made it do so before.
            os.environ.setdefault("TORCH_COMPILE_DISABLE", "1")
            import torch._dynamo.config

            torch._dynamo.config.disable = os.environ["TORCH_COMPILE_DISABLE"] == "1"
        # Garbage collection finds nothing during the import but takes a seventh of its time. vLLM runs five more.
        gc.disable()
        from vllm import LLM
        from vllm.config.lora import MaxLoRARanks
        from vllm.lora.request import LoRARequest

        from actors.engine.mapped_layers import use_mapped_weights
        from raft_ray.models.half_storage import is_large

        if not on_gpu:
            heed_routing_biases()
            inspect_models_here()
            fuse_norms()
        gc.freeze()
        gc.enable()
        if resources.vllm:
            _check_option_names(resources.vllm)
        tokenizer, self._stop_ids = tokenizer_folder(folder), models.load_chat(folder, model).stop_ids
        text = models.load_config(folder, model).get_text_config()
        if not on_gpu and is_large(text):
            keep_half_weights()
            if mapped and resources.tensor_parallel == 1:
                use_mapped_weights(mapped)
            release_unpacked_weights()
        # vLLM overwrites this Llama 4 key according to the context length. It affects tokens from 8,192 on.
        kept = {key: value for key, value in vars(text).items() if key == "attn_temperature_tuning"}
        # Pass a local folder: given a hub name, every vLLM engine would query the hub at each start.
        folder = models.weights_folder(models.base_folder(folder) if weight_sync else folder, model)
        tokenizer = tokenizer if os.path.isdir(tokenizer) else folder
        self._folder = folder
        self._turns = FairLock()
        self._adapter = adapter
        self._keeps_backups = on_gpu and resources.sleep_mode and adapter is not None
        layers = models.swapped_layers(folder, model, adapter, on_gpu=on_gpu) if adapter else []
        # Refers to the adapter that the workers have already loaded. The path is a placeholder and is never read.
        self._lora_request = LoRARequest(*ADAPTER, "swapped") if adapter else None
        alone = gpu_start_lock()
        if on_gpu:
            alone.acquire(timeout=resources.timeout)
        try:
            share = resources.gpu_memory_utilization
            if on_gpu and resources.tensor_parallel == 1:
                # vLLM refuses to start if a part of its share is held by another program, such as a desktop.
                free, total = torch.cuda.mem_get_info()
                share = min(share, FREE_SHARE * free / total)
            options = dict(  # noqa: C408
                model=folder,
                tokenizer=tokenizer,
                # Mistral's repositories have the model a second time in a format of their own, which vLLM prefers.
                tokenizer_mode="hf",
                config_format="hf",
                dtype=model.dtype.value,
                max_model_len=context,
                tensor_parallel_size=resources.tensor_parallel,
                # Ray's workers would ask for as many GPUs again as this actor has.
                distributed_executor_backend="uni" if resources.tensor_parallel == 1 else "mp",
                async_scheduling=False if in_flight else None,
                gpu_memory_utilization=share,
                max_num_seqs=SHARED_GPU_SEQUENCES if on_gpu and resources.num_gpus < 1 else None,
                kv_cache_memory_bytes=None if on_gpu else round(resources.kv_cache_gib * 1024**3),
                block_size=None if on_gpu else smallest_block(model.dtype, resources.tensor_parallel),
                enforce_eager=not on_gpu,
                enable_chunked_prefill=False if own_seeds and not on_gpu else None,
                # On the CPU, vLLM fails to cache a recurrent state.
                enable_prefix_caching=False if not on_gpu and has_recurrent_layers(text) else None,
                trust_remote_code=model.trust_remote_code,
                load_format="dummy" if weight_sync else "hf" if model.allow_pickle else "safetensors",
                hf_overrides=partial(_settled, folder=folder, context=model.context, trained=weight_sync is not None),
                # A multimodal model's vision tower and image processor are not needed.
                language_model_only=True,
                generation_config="vllm",
                override_generation_config=kept,
                disable_log_stats=True,
                max_logprobs=-1,
                # Between the parts of a JSON answer a small model writes blank lines until its limit cuts it off.
                structured_outputs_config={"backend": "xgrammar", "disable_any_whitespace": True},
                weight_transfer_config={"backend": f"raft_{weight_sync.value}"} if weight_sync else None,
                # Makes the back end known to vLLM, also in the worker processes of a tensor-parallel engine.
                worker_extension_cls="actors.engine.weight_engines.WorkerExtension" if weight_sync else "",
                enable_sleep_mode=on_gpu and weight_sync is not None and resources.sleep_mode,
                sleep_mode_offload_cudagraph=True,
                enable_lora=adapter is not None,
                max_lora_rank=min(rank for rank in get_args(MaxLoRARanks) if adapter is None or rank >= adapter.rank),
                lora_target_modules=layers or None,
            )
            self.llm = LLM(**with_options(options, resources.vllm))
        except (ValueError, TypeError) as error:
            if adapter and "LoRA" in str(error):
                raise RaftError(f"sync.adapter=hot: {first_line(error)}; set sync.adapter=merged") from error
            if "failed to be inspected" in str(error):
                check_imports(folder, model)
            if isinstance(error, ValidationError):  # Its last line is only a URL.
                hint = "; check rollout.vllm" * bool(resources.vllm)
                raise RaftError(f"vLLM refuses its settings: {refused_option(error)}{hint}") from error
            if not any(words in str(error) for words in ("KV cache", "cache blocks")):
                if resources.vllm:
                    given = f"rollout.vllm={shown(resources.vllm)}"
                    raise RaftError(f"{given}: vLLM fails to start ({first_line(error)}); check these") from error
                raise
            value = resources.gpu_memory_utilization if on_gpu else resources.kv_cache_gib
            key = f"rollout.{'gpu_memory_utilization' if on_gpu else 'kv_cache_gib'}={value:g}"
            fix = "raise it" + " (for one of refine.models, or several engines of stage 1: their num_gpus)" * on_gpu
            raise RaftError(f"{key}: too little for {context} tokens; {fix}, or lower model.context") from error
        finally:
            alone.release()
        if not on_gpu and hasattr(text, "linear_num_key_heads") and model.dtype is not Dtype.bfloat16:
            raise RaftError(
                f"model.dtype={model.dtype}: on a CPU, vLLM computes this model's linear attention only in bfloat16; "
                "set model.dtype=bfloat16"
            )

    def generate(
        self,
        prompts: list[list[int]],
        *,
        max_new_tokens: int | list[int],
        temperature: float,
        top_p: float = 1.0,
        seed: int = 0,
        seeds: list[int] | None = None,
        schema: dict[str, Any] | None = None,
        stop_ids: list[int] | None = None,
        before_step: Callable[[list[int]], None] | None = None,
        logprobs: list[list[float]] | None = None,
    ) -> list[SampledTokens]:
        """Generates one completion for each prompt (a list of token ids), in the prompts' order.

        Args:
            max_new_tokens: one limit for all, or a limit for each prompt.
            temperature: 0 is greedy.
            seed: one seed for the whole call, so a prompt's tokens depend on the other prompts.
            seeds: a seed per prompt, making its tokens independent of the others. Requires `own_seeds`.
            schema: a JSON schema that every completion follows, unless it is cut off.
            stop_ids: tokens that end a completion; by default those that end an assistant's turn.
            before_step: called before every forward pass with the number of tokens generated for each prompt. With it,
                another thread's `paused` can begin between two passes; without it, only after the call.
            logprobs: a list that receives the log-probabilities of each completion's tokens.
        """
        from vllm import SamplingParams, TokensPrompt
        from vllm.sampling_params import StructuredOutputsParams

        limits = [max_new_tokens] * len(prompts) if isinstance(max_new_tokens, int) else max_new_tokens
        own_seeds: Sequence[int | None] = seeds or [None] * len(prompts)
        params = [
            SamplingParams(
                max_tokens=limit,
                temperature=temperature,
                top_p=top_p,
                detokenize=False,
                skip_special_tokens=False,
                stop_token_ids=stop_ids or self._stop_ids,
                structured_outputs=StructuredOutputsParams(json=schema) if schema else None,
                seed=own,
                logprobs=None if logprobs is None else 0,
            )
            for limit, own in zip(limits, own_seeds, strict=True)
        ]
        inputs = [TokensPrompt(prompt_token_ids=ids) for ids in prompts]
        with self._turns:
            # Cached prefixes may come from older weights, and a cache hit changes rounding. A batch that is repeated,
            # here or on another actor, would then sample different tokens.
            self.llm.reset_prefix_cache()
            # In every worker process: with tensor parallelism none of them is this one.
            self.llm.collective_rpc(seed_worker, args=(seed,))
            if before_step is None:
                outputs = self.llm.generate(inputs, params, use_tqdm=False, lora_request=self._lora_request)
            else:
                outputs = self._generate_in_steps(inputs, params, before_step)
        if logprobs is not None:
            for written in (output.outputs[0] for output in outputs):
                steps = zip(written.logprobs or [], written.token_ids, strict=True)
                logprobs.append([step[token].logprob for step, token in steps if step])
        return [
            SampledTokens(list(output.outputs[0].token_ids), output.outputs[0].finish_reason == "length")
            for output in outputs
        ]

    def _generate_in_steps(
        self, prompts: list[TokensPrompt], params: list[SamplingParams], before_step: Callable[[list[int]], None]
    ) -> list[RequestOutput]:
        """Generates like `LLM.generate`, but lets other threads use the vLLM engine between two forward passes."""
        from vllm import RequestOutput
        from vllm.sampling_params import RequestOutputKind

        engine = self.llm.llm_engine
        for number, prompt in enumerate(prompts):
            params[number].output_kind = RequestOutputKind.CUMULATIVE
            engine.add_request(str(number), prompt, params[number], lora_request=self._lora_request)
        latest: dict[str, RequestOutput] = {}
        written = [0] * len(prompts)
        while engine.has_unfinished_requests():
            before_step(list(written))
            for output in engine.step():
                assert isinstance(output, RequestOutput)
                latest[output.request_id] = output
                written[int(output.request_id)] = len(output.outputs[0].token_ids)
            self._turns.give_way()
        return [latest[str(number)] for number in range(len(prompts))]

    def logprobs(self, prompt: list[int], response: list[int]) -> list[float]:
        """The log-probability of each token of `response` after the ids before it, at temperature 1, in nats."""
        ids = [*prompt, *response]
        found = self.read([ids], [{"prompt_logprobs": 0}])[0].prompt_logprobs
        return [found[at][ids[at]].logprob for at in range(len(prompt), len(ids))]

    def prompt_logprobs(self, sequences: Sequence[list[int]], count: int) -> list[tuple[np.ndarray, np.ndarray]]:
        """Returns the `count` likeliest tokens after each token of each sequence but its last, with their
        log-probabilities. Both arrays are [tokens - 1, count]. A `count` of 0 gives the token that does follow."""
        count = min(count, self.llm.model_config.get_vocab_size())
        columns = slice(1, None) if count else slice(1)  # The token that follows stands first.
        outputs = self.read(sequences, [{"prompt_logprobs": count, "flat_logprobs": True}] * len(sequences))
        return [
            (
                np.array(output.prompt_logprobs.token_ids, dtype=np.int32).reshape(-1, count + 1)[:, columns],
                np.array(output.prompt_logprobs.logprobs, dtype=np.float32).reshape(-1, count + 1)[:, columns],
            )
            for output in outputs
        ]

    def likeliest(self, prompt: list[int], count: int) -> dict[int, float]:
        """The `count` likeliest tokens after `prompt`, or all that there are, with log-probabilities in nats."""
        (output,) = self.read([prompt], [{"logprobs": min(count, self.llm.model_config.get_vocab_size())}])
        return {token: each.logprob for token, each in output.outputs[0].logprobs[0].items()}

    def read(self, prompts: Sequence[list[int]], wanted: Sequence[dict[str, Any]]) -> list[Any]:
        """Returns vLLM's output for each prompt, given its `SamplingParams`. The default is one greedy token."""
        from vllm import SamplingParams, TokensPrompt

        usual: dict[str, Any] = {"max_tokens": 1, "temperature": 0.0, "detokenize": False}
        params = [SamplingParams(**usual | each) for each in wanted]
        inputs = [TokensPrompt(prompt_token_ids=ids) for ids in prompts]
        with self._turns:
            self.llm.reset_prefix_cache()  # As for `generate`.
            return self.llm.generate(inputs, params, use_tqdm=False, lora_request=self._lora_request)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Pauses generation during the block. Unfinished requests and their KV cache are kept."""
        with self._turns:
            self.llm.sleep(level=0, mode="keep")
            try:
                yield
            finally:
                # Whoever generates may be another thread, whose GPU stream would not wait for this one's.
                self.llm.collective_rpc("synchronize_device")
                self.llm.wake_up(tags=["scheduling"])

    def sleep(self) -> None:
        """Frees the vLLM engine's GPU memory. On a CPU vLLM frees nothing.

        The weights are discarded, since the next update replaces them. With a hot adapter they go to host memory.
        """
        with self._turns:
            if self._keeps_backups:
                self.llm.collective_rpc(frozen_backups.before_sleep)
            self.llm.sleep(level=1 if self._adapter else 2)
            if self._keeps_backups:
                self.llm.collective_rpc(frozen_backups.after_sleep)

    @contextmanager
    def waking(self) -> Iterator[None]:
        """Gives a sleeping vLLM engine its GPU memory back around a `with` block that loads weights.

        The weights' memory is allocated on entry and the KV cache only on exit, which leaves room for loading.
        """
        with self._turns:
            self.llm.wake_up(tags=["weights"])
        try:
            yield
        finally:
            self.wake_up()

    def wake_up(self) -> None:
        """Reallocates the GPU memory after `sleep`. Discarded weights must be loaded again."""
        with self._turns:
            self.llm.wake_up()

    def load_weights(self, folder: str) -> None:
        """Loads the weights of `folder`, a model of the same architecture, without restarting the vLLM engine."""
        self.weights_change()
        self.llm.collective_rpc("reload_weights", kwargs={"weights_path": folder})
        self.weights_changed()

    def swap_adapter(self, packed: PackedWeights) -> list[tuple[int, list[str]]]:
        """Replaces the LoRA adapter with one of the same rank, layers and base model.

        Returns:
            Each vLLM worker's result of `WorkerExtension.swap_adapter`.
        """
        settings = {name: getattr(self._adapter, key) for key, name in FIELDS.items()}
        return self.llm.collective_rpc("swap_adapter", args=(packed, settings))

    def weights_change(self) -> None:
        """Prepares the vLLM workers for new weights. Call it before any kind of weight update."""
        self.llm.collective_rpc(frozen_backups.forget_backups)
        self.llm.collective_rpc(name_loaders)
        self.llm.collective_rpc(unpack_experts)

    def weights_changed(self) -> None:
        """Rebuilds the packed tensors that vLLM derives from weights. Call it after any kind of weight update.

        Raises:
            RaftError: if vLLM has not reloaded the model's experts.
        """
        if not all(self.llm.collective_rpc(repack)):
            raise RaftError(
                f"{self._folder}: vLLM does not take up new weights for the experts of this architecture while it "
                "runs; it can be trained by methods without rollouts (sft, sdft), and evaluated alone"
            )


def _settled(config: Any, folder: str, context: int | None, trained: bool) -> Any:
    """Returns the Hugging Face `config`, adjusted so that vLLM builds the same model from it as transformers does.

    It settles whether the output head is tied to the embeddings, turns off dual chunk attention, and fixes the scaling
    of the rotary position embeddings for sequences of up to `context` tokens.

    Args:
        trained: the learners send the weights, so only the part of the model that they train is built.
    """
    settle_tie(config, folder)  # vLLM finds that out only from weights that it reads itself.
    vars(config).pop("dual_chunk_attention_config", None)  # Of Qwen's 1M models: transformers has no such attention.
    return rope.freeze(trained_part(config) if trained else config, context)


def name_loaders(worker: Any) -> None:
    """Gives each weight loader in a vLLM worker the `__name__` that a reload needs. MiniMax's norms have none."""
    for parameter in worker.model_runner.get_model().parameters():
        if (loader := getattr(parameter, "weight_loader", None)) and not hasattr(loader, "__name__"):
            loader.__name__ = "weight_loader"


def seed_worker(worker: Any, seed: int) -> None:
    """Seed the sampling of a vLLM worker's process; all workers of an engine draw the same: on the CPU torch draws
    tokens, on a GPU NumPy draws a seed for each prompt."""
    import torch

    del worker
    np.random.seed(seed % 2**32)
    torch.manual_seed(seed)
