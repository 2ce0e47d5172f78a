"""Files of `torch.save` whose tensors are written by several threads."""

from types import SimpleNamespace

import pytest
import torch

from actors.distill import tensor_files
from actors.distill.tensor_files import TensorFiles


@pytest.mark.parametrize("mmap", [False, True])
def test_torch_loads_the_values_and_the_sharing_of_what_was_saved(tmp_path, monkeypatch, mmap):
    monkeypatch.setattr(tensor_files, "PIECE_BYTES", 100)
    flat = torch.randn(1000)
    state = {
        "same sizes": [torch.full((3,), float(number)) for number in range(12)],
        "views": (flat[10:20], flat.view(10, 100).T),
        "others": [torch.nn.Parameter(torch.randn(77).bfloat16()), torch.empty(0), torch.tensor(5), 3],
    }
    files = TensorFiles()
    files.save(state, tmp_path / "data.pt")
    files.save(state["views"], tmp_path / "second.pt")
    files.fill()
    loaded = torch.load(tmp_path / "data.pt", mmap=mmap)

    torch.testing.assert_close(loaded, state, rtol=0, atol=0)
    torch.testing.assert_close(torch.load(tmp_path / "second.pt"), state["views"], rtol=0, atol=0)
    assert loaded["views"][0].untyped_storage().data_ptr() == loaded["views"][1].untyped_storage().data_ptr()


def test_a_saved_storage_can_still_be_given_up_for_an_engines_turn(tmp_path):
    weights, files = torch.ones(4), TensorFiles()
    files.save(weights, tmp_path / "weights.pt")
    files.fill()

    assert weights.untyped_storage().resizable()


def test_a_storage_beyond_four_gigabytes_is_found_in_the_file(tmp_path):
    # Neither its memory nor its part of the file is ever touched.
    TensorFiles().save([torch.empty(2**32 + 5, dtype=torch.uint8), torch.ones(3)], path := tmp_path / "large.pt")
    expected = [each.untyped_storage() for each in torch.load(path, map_location="meta")]

    assert tensor_files._holes(path) == [(each._checkpoint_offset, each.nbytes()) for each in expected]


def test_a_mounted_bucket_gets_each_file_whole_at_once(tmp_path, monkeypatch):
    mounts = [
        SimpleNamespace(mountpoint="/", fstype="ext4"),
        SimpleNamespace(mountpoint=tmp_path, fstype="fuse.gcsfuse"),
    ]
    monkeypatch.setattr("psutil.disk_partitions", lambda all: mounts)
    TensorFiles().save(torch.ones(4), tmp_path / "weights.pt")

    assert torch.load(tmp_path / "weights.pt").tolist() == [1] * 4
