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

    def evaluate(self, **changes):
        before = _adoption.checksums(self.declared)
        self.state.update(changes)
        self.baseline = _adoption.baseline(0, self.declared, before, self.baseline)
        return self

    def log(self, loss):
        self.state["log"] = {**self.state["log"], "loss": loss}
        return self.step(1)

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
    items = adoption(own, donor).values()["declared"]["values"]["items"]
    assert items == {"phase": 0, "offset": PERIOD, "best": 0.9}


def adoption(own, donor):
    return _adoption.Adoption(0, ONE_RANK, own.declared, donor.values(), own.values())


def test_a_value_of_both_the_batches_and_the_main_shards_evaluation_is_refused():
    # The second evaluation finds no better model.
    main = Loop(log={}).evaluate(log={"best": 0.9}).log(2.0).evaluate()
    donor = Loop(log={}).evaluate().log(2.0).evaluate().log(1.0)
    with pytest.raises(ScriptRefused, match=r"batches change run.state\['log'\]"):
        adoption(main, donor).check()


@pytest.mark.parametrize("changes", [{}, {"log": {}}, {"log": {"best": 0.9}}])
def test_a_value_that_evaluations_treat_alike_in_all_shards_comes_from_the_donor(changes):
    main = Loop(log={}, best=0).log(2.0).evaluate(best=0.9, **changes)
    donor = Loop(log={}, best=0).log(3.0).evaluate(**changes).log(1.0)
    returned = adoption(main, donor)
    returned.check()
    assert returned.kept_names() == ["best"]
    assert returned.values()["declared"]["values"]["items"] == {**donor.state, "best": 0.9}


def test_a_counter_that_begins_elsewhere_in_each_shard_is_refused():
    def check(offset):
        loops = [Loop(offset=shard * offset, own=shard).step(2) for shard in range(2)]
        _messages.check([Message(Kind.STEPS, counter_starts=it.counters.starts()) for it in loops])

    check(0)
    with pytest.raises(ScriptRefused, match="begins at another value in each shard"):
        check(1_000)
