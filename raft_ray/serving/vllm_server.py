"""Starts vLLM's OpenAI-compatible server for a run's model."""

import math
import os
import socket
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from raft_ray import models
from raft_ray.api.trained_runs import TrainedRun
from raft_ray.compat.notices import warn_once
from raft_ray.config import Config
from raft_ray.data.chats.tools import has_tools
from raft_ray.data.taught_rows import read_taught
from raft_ray.errors import ConfigError
from raft_ray.models.template_defaults import with_default_system
from raft_ray.planning.demands import engine_bytes, usable_gpu_bytes
from raft_ray.planning.layout_search import AMPLE_CONTEXTS, AMPLE_ENGINE_BYTES
from raft_ray.planning.memory import CUDA_CONTEXT_BYTES
from raft_ray.planning.model_sizes import model_size
from raft_ray.planning.placement import usable_machine
from raft_ray.system.machine import Machine, has_cpu_vllm
from raft_ray.system.vllm_defaults import VLLM_DEFAULTS

HOST = "127.0.0.1"
SERVER_MODULE = "vllm.entrypoints.launchers.api_server.entry"
MAX_GPU_SHARE = 0.92
"""The share of a GPU that vLLM takes by default."""
TOOL_PARSERS = {
    "<function=": "qwen3_xml",
    "<arg_key>": "glm45",
    "<tool_call>": "hermes",
    "[TOOL_CALLS]": "mistral",
    "<|python_tag|>": "llama3_json",
    "Environment: ipython": "llama3_json",
}
"""vLLM's parser of tool calls, by a mark in the chat template. The first mark that the template has decides."""
REASONING_PARSERS = {
    "qwen3": {"<think>", "</think>"},
    "gemma4": {"<|channel>", "<channel|>"},
    "seed_oss": {"<seed:think>", "</seed:think>"},
    "olmo3": {"Ġ</", "</", "think", ">"},
}
"""vLLM's parsers of a model's thinking, with the tokens that each needs. The first that the model has decides."""
KEY_MIDDLEWARE = "raft_ray.serving.api_key.KeyOnEveryRoute"


def serve(run: TrainedRun, system: str | None, port: int, flags: Sequence[str]) -> NoReturn:
    """Replaces this process with the server.

    Args:
        system: the system prompt of each request that brings none.
        flags: further flags of vLLM, which win over those that follow from the run.

    Raises:
        ConfigError: if the port is taken.
    """
    try:
        socket.create_server((HOST, port)).close()
    except OSError as error:
        raise ConfigError(f"--port {port}: {os.strerror(error.errno or 0)}; name another port") from error
    taught = read_taught(run.folder)
    uses_tools = taught is not None and any(has_tools(row.messages) for row in taught.rows)
    tokenizer = models.load_tokenizer(str(run.model), run.config.model, date=run.config.model.date)
    template = str(tokenizer.get_chat_template(tools=[] if uses_tools else None))
    command = [*server_command(run.config, run.model), "--port", str(port)]
    command += ["--served-model-name", run.folder.name, str(run.model)]
    if uses_tools and not any(flag.startswith("--tool-call-parser") for flag in flags):
        command += tool_flags(template)
    if run.config.model.thinking and not any(flag.startswith("--reasoning-parser") for flag in flags):
        command += reasoning_flags(set(tokenizer.get_vocab()))
    if system:
        command += ["--chat-template", _private_file(with_default_system(template, system))]
    print(f"The model {run.folder.name} will answer at http://{HOST}:{port}/v1; Ctrl-C stops it", flush=True)
    os.execve(sys.executable, [*command, *flags], VLLM_DEFAULTS | os.environ)


def server_command(config: Config, model: Path) -> list[str]:
    """Returns the command that serves `model` on loopback, with the precision, context and decoding of `config`."""
    # The program `vllm` fails on the CPU build, because it looks up a package of the name `vllm`.
    command = [sys.executable, "-P", "-m", SERVER_MODULE, "--model", str(model), "--host", HOST]
    command += ["--middleware", KEY_MIDDLEWARE]
    if has_cpu_vllm():
        two_contexts = model_size(config, str(model)).cache_bytes(2 * (config.model.context or 0))
        cache = max(round(config.rollout.kv_cache_gib * 2**30), two_contexts)
        command += ["--enforce-eager", "--kv-cache-memory-bytes", str(cache)]
    elif (machine := usable_machine()).gpus:
        command += ["--gpu-memory-utilization", f"{_gpu_share(config, model, machine):g}"]
    # By default vLLM rounds float32 weights to half precision, and samples as the model's publisher has suggested.
    command += ["--dtype", config.model.dtype.value, "--generation-config", "vllm"]
    command += ["--override-generation-config", '{"temperature": 0}']
    if config.model.context:
        command += ["--max-model-len", str(config.model.context)]
    if config.model.trust_remote_code:
        command.append("--trust-remote-code")
    return command


def _gpu_share(config: Config, model: Path, machine: Machine) -> float:
    """Returns the share of the first GPU that holds the model and an ample KV cache, within the memory that is free.

    By default vLLM takes 92% for any model, and refuses to start if another program holds a part of that.
    """
    gpu = replace(machine, gpus=machine.gpus[:1], held=machine.held[:1])
    alone = replace(config, rollout=replace(config.rollout, num_gpus=1.0))
    wanted = max(engine_bytes(alone, str(model), gpu, 1, AMPLE_CONTEXTS), AMPLE_ENGINE_BYTES)
    share = min(wanted, usable_gpu_bytes(gpu) - CUDA_CONTEXT_BYTES) / gpu.gpus[0]
    return min(MAX_GPU_SHARE, max(1, math.floor(100 * share)) / 100)


def tool_flags(template: str) -> list[str]:
    """Returns the flags without which vLLM refuses requests with tools, or warns if the notation is unknown."""
    for mark, parser in TOOL_PARSERS.items():
        if mark in template:
            return ["--enable-auto-tool-choice", "--tool-call-parser", parser]
    warn_once(
        "the model's notation of tool calls is unknown; add `-- --enable-auto-tool-choice --tool-call-parser NAME`, "
        "with the name from vLLM's manual on tool calling"
    )
    return []


def reasoning_flags(vocabulary: set[str]) -> list[str]:
    """Returns the flags with which vLLM keeps a model's thinking out of `content`, or warns if its tags are unknown."""
    for parser, tokens in REASONING_PARSERS.items():
        if tokens <= vocabulary:
            return ["--reasoning-parser", parser]
    warn_once(
        "the model's tags for thinking are unknown; add `-- --reasoning-parser NAME`, as vLLM's manual lists them"
    )
    return []


def _private_file(text: str) -> str:
    """Returns the path of a file without a name, which outlives `execve` and ends with the process."""
    with tempfile.TemporaryFile("w", encoding="utf-8") as file:
        file.write(text)
        descriptor = os.dup(file.fileno())
    os.set_inheritable(descriptor, True)
    return f"/proc/{os.getpid()}/fd/{descriptor}"
