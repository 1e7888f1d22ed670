"""What a shard of an elastic job takes from another one when it skips ahead or returns."""

import copy
from types import SimpleNamespace

import pytest

torch = pytest.importorskip("torch")

from raftgrid import ScriptRefused  # noqa: E402
from raftgrid.pytorch import _adoption, _messages  # noqa: E402
from raftgrid.pytorch._counters import Counters  # noqa: E402
from raftgrid.pytorch._declared import Declared  # noqa: E402
from raftgrid.pytorch._messages import Kind, Message  # noqa: E402

PERIOD = 4
ONE_RANK = SimpleNamespace(gather=lambda value: [value])


class Loop:
    """Its learning rate and its `phase` are back at their start after `PERIOD` updates."""

    def __init__(self, **state):
        self.optimizer = torch.optim.SGD([torch.zeros(1, requires_grad=True)], 0.1)
        self.scheduler = torch.optim.lr_scheduler.CosineAnnealingWarmRestarts(
            self.optimizer, PERIOD
        )
        self.declared = Declared()
        self.declared.add("optimizer", self.optimizer)
        self.declared.add("scheduler", self.scheduler)
        self.state = self.declared.values.items
        self.state.update({"phase": 0, "offset": 0, **state})
        self.baseline = _adoption.baseline(0, self.declared)
        self.counters = Counters(self.declared)

    def step(self, updates):
        self.counters.mark()
        for _ in range(updates):
            self.optimizer.step()
            self.scheduler.step()
            self.state["phase"] = (self.state["phase"] + 1) % PERIOD
            self.state["offset"] += 1
            self.counters.observe()
        _adoption.note_changes(self.baseline, self.declared)
        return self

    def values(self):
        declared = self.declared.state_dict()
        values = {"round": 1, "baseline": self.baseline, "declared": declared, "generators": {}}
        return copy.deepcopy(values)


def test_a_slow_shard_takes_the_numbers_that_are_back_at_their_start():
    fast = Loop().step(PERIOD)
    slow = Loop().step(1)
    slow.state["saves"] = 1
    slow.counters.load(fast.counters.changed())
    assert slow.scheduler.state_dict() == fast.scheduler.state_dict()
    assert slow.optimizer.param_groups[0]["lr"] == 0.1
    assert slow.state == {**fast.state, "saves": 1}


def test_a_shard_returns_with_the_values_that_are_back_at_their_start():
    own = Loop(best=0.9).step(2)
    donor = Loop(best=0.0).step(2).step(PERIOD - 2)
    adoption = _adoption.Adoption(0, ONE_RANK, own.declared, donor.values(), own.values())
    items = adoption.values()["declared"]["values"]["items"]
    assert items == {"phase": 0, "offset": PERIOD, "best": 0.9}


def test_a_counter_that_begins_elsewhere_in_each_shard_is_refused():
    def check(offset):
        loops = [Loop(offset=shard * offset, own=shard).step(2) for shard in range(2)]
        _messages.check([Message(Kind.STEPS, counter_starts=it.counters.starts()) for it in loops])

    check(0)
    with pytest.raises(ScriptRefused, match="begins at another value in each shard"):
        check(1_000)
