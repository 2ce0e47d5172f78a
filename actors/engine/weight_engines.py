"""vLLM's side of weight sync: its own weight-transfer engines, which also read packed versions and check updates.

vLLM's workers import this file as their extension, and so come to know the engines. Those of an engine on several GPUs
are processes that Ray does not know: they are sent packed weights, not references.
"""

import json
import logging
import re
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import save_file
from vllm.distributed.weight_transfer import WeightTransferEngineFactory
from vllm.distributed.weight_transfer.ipc_engine import IPCWeightTransferEngine
from vllm.distributed.weight_transfer.nccl_engine import NCCLWeightTransferEngine
from vllm.lora.request import LoRARequest

from actors.engine.vllm_engine import ADAPTER
from actors.engine.weights import Checksum, PackedWeights
from raft_ray.errors import RaftError
from raft_ray.models.architectures import TIED_HEADS
from raft_ray.models.weight_files import in_checkpoints


class Recording:
    """A mixin for vLLM's weight-transfer engines that records an update's checksum and missing parameters.

    It also accepts `PackedWeights`, and closes an update that fails half-way.
    """

    # Provided by the vLLM class that this is mixed into.
    model: Any
    model_config: Any
    device: torch.device

    def start_weight_update(self) -> None:
        super().start_weight_update()  # type: ignore[misc]
        self.checksum = Checksum()
        # A module may have several names, such as a router that its experts hold, too; a loader reports one of them.
        named = dict(self.model.named_parameters(remove_duplicate=False))
        self._adapted = any(".base_layer." in name for name in named)
        self._ids = {name.replace(".base_layer.", "."): id(parameter) for name, parameter in named.items()}
        self.missing = {key: name for name, key in reversed(self._ids.items())}
        """Names of the parameters that no part of the update has covered so far, by their `id`."""
        # Qwen2-VL declares tied embeddings only in its top-level config.
        configs = self.model_config.hf_text_config, self.model_config.hf_config
        if next((each.tie_word_embeddings for each in configs if hasattr(each, "tie_word_embeddings")), False):
            # One tensor under two names; during a reload the tie is open.
            self.missing = {key: name for key, name in self.missing.items() if not re.search(TIED_HEADS, name)}
        self.expected = len(self.missing)

    def update_weights(self, update_info: dict[str, Any]) -> None:
        # Stand in for the model, to intercept the transfer engine's calls to `load_weights`.
        self._loading, self.model = self.model, self
        try:
            if "packed" in update_info:
                self.load_weights((name, tensor.to(self.device)) for name, tensor in update_info["packed"])
            else:
                self.receive_weights(self.parse_update_info(update_info))  # type: ignore[attr-defined]
        except BaseException:
            # Half a layer would otherwise wait for its other half, and take it from the next update.
            self.model = self._loading
            super().finish_weight_update()  # type: ignore[misc]
            raise
        self.model = self._loading
        # vLLM's own method synchronizes whatever there is, and fails where there is no accelerator.
        if torch.accelerator.is_available():
            torch.accelerator.synchronize()

    def load_weights(self, weights: Iterable[tuple[str, torch.Tensor]]) -> None:
        """Loads some named tensors of a weight update into vLLM's model, recording their checksum and names.

        They are first converted to the layout of checkpoint files, which every vLLM model can read.
        """
        given = in_checkpoints(self.model_config.hf_text_config, self.checksum.over(weights))
        try:
            for name in self._loading.load_weights(given):
                self.missing.pop(self._ids.get(name, 0), None)
        except KeyError as error:
            if not self._adapted:
                raise
            # Some models, such as MiniCPM, look their parameters up by names that an adapter changes.
            raise RaftError(
                f"sync.adapter=hot: beside an adapter vLLM's model finds no {error}; set sync.adapter=merged"
            ) from error


class NcclEngine(Recording, NCCLWeightTransferEngine):
    """Receives weights by NCCL broadcast from learner rank 0. Also serves `object_store`, without joining a group."""


class IpcEngine(Recording, IPCWeightTransferEngine):
    """Receives weights through GPU memory that a learner on the same GPU shares (CUDA IPC)."""


class WorkerExtension:
    """Adds weight-sync methods to vLLM's workers. Passed to the vLLM engine as `worker_extension_cls`."""

    # Provided by vLLM's worker.
    weight_transfer_engine: Any
    model_runner: Any
    add_lora: Any

    def weight_report(self) -> tuple[int, list[str]]:
        """Returns the checksum of the last weight update's tensors, and the names of the parameters it left out."""
        engine = self.weight_transfer_engine
        return engine.checksum.value(), sorted(engine.missing.values())

    def count_reloaded(self) -> int:
        """Returns the number of parameters that the last weight update covered. vLLM drops unknown names silently."""
        engine = self.weight_transfer_engine
        return int(engine.expected - len(engine.missing))

    def swap_adapter(self, packed: PackedWeights, settings: dict[str, Any]) -> tuple[int, list[str]]:
        """Replaces this worker's LoRA adapter. vLLM reads it from a temporary folder that is deleted at once.

        Args:
            packed: the adapter's tensors under peft's names.
            settings: the content of its `adapter_config.json`.

        Returns:
            The checksum of the tensors, and the adapter's layers that this model lacks.
        """
        checksum = Checksum()
        tensors = dict(checksum.over(packed))
        with tempfile.TemporaryDirectory(prefix="raft-adapter-") as folder:
            save_file(tensors, Path(folder) / "adapter_model.safetensors")
            (Path(folder) / "adapter_config.json").write_text(json.dumps(settings))
            try:
                self.add_lora(LoRARequest(*ADAPTER, folder, load_inplace=True))
            except ValueError as error:
                if not (unknown := re.search(r"expected target modules .* but received \[(.*?)\]", str(error))):
                    raise
                return checksum.value(), sorted(set(re.findall(r"[\w.]+", unknown[1])))
        # vLLM passes over layers of a known kind that its model lacks.
        manager = self.model_runner.lora_manager._adapter_manager
        return checksum.value(), sorted(manager.get_adapter(ADAPTER[1]).loras.keys() - manager.modules.keys())


def _is_not_about_kept_layers(record: logging.LogRecord) -> bool:
    """vLLM warns of every layer that an update leaves as it is. `weight_report` names those instead."""
    return "Failed to load weights" not in str(record.msg)


logging.getLogger("vllm.model_executor.model_loader.reload.layerwise").addFilter(_is_not_about_kept_layers)

_engine: Any
for _backend, _engine in {"auto": NcclEngine, "object_store": NcclEngine, "nccl": NcclEngine, "ipc": IpcEngine}.items():
    WeightTransferEngineFactory.register_engine(f"raft_{_backend}", _engine)
