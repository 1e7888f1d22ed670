"""Calls of an executor with the objects of PyTorch."""

import pytest

from raftgrid.executor._fingerprint import fingerprint

torch = pytest.importorskip("torch")


def test_the_fingerprint_of_a_module_depends_on_its_values_and_not_on_their_addresses():
    def model(seed):
        torch.manual_seed(seed)
        return torch.nn.Linear(3, 2).to(torch.bfloat16)

    first = model(1)
    equal = model(1)
    other = model(2)
    assert fingerprint(first) == fingerprint(equal) != fingerprint(other)
    zeros = torch.zeros(4)
    assert (
        len(
            {
                fingerprint(it)
                for it in (zeros, zeros[:2], zeros.view(2, 2), zeros.view(torch.int32))
            }
        )
        == 4
    )
