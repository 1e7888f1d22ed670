"""`shared_state=True`: all shards begin a round with the same state of Adam."""

import copy

import pytest

import raftgrid

torch = pytest.importorskip("torch")
SHARDS = 2
ROUNDS = 3
EVERY = 4


def train(on_batch=lambda run: None, optimizer=torch.optim.AdamW, wrap=lambda model: model):
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.Linear(6, 5), torch.nn.Tanh(), torch.nn.Linear(5, 1))
    inputs = torch.randn(64, 6)
    loader = torch.utils.data.DataLoader(
        torch.utils.data.TensorDataset(inputs, inputs[:, :1]), batch_size=4
    )
    job = raftgrid.init(rounds=ROUNDS, num_shards=SHARDS)
    optimizer = optimizer(model.parameters(), lr=0.01)
    with raftgrid.DiLoCo(wrap(model), optimizer, every=EVERY, shared_state=True, job=job) as run:
        for features, targets in run.batches(loader):
            on_batch(run)
            optimizer.zero_grad()
            torch.nn.functional.mse_loss(model(features), targets).backward()
            optimizer.step()
            on_batch(run)
    return job, model


def test_a_round_begins_with_the_factors_of_the_mean_second_moment_and_no_state_of_a_shard():
    seen = {}

    def note(run):
        state = copy.deepcopy(run.optimizer.state.get(run.model[0].weight))
        seen.setdefault((run.step.round, run.step.shard), []).append(state)
        assert run.step.state is None or not run.step.state[0]["state"]

    job, model = train(note)
    for round in range(1, ROUNDS):
        mean = sum(seen[round - 1, shard][-1]["exp_avg_sq"] for shard in range(SHARDS)) / SHARDS
        for shard in range(SHARDS):
            first = seen[round, shard][0]
            assert first["step"] == round * EVERY and not first["exp_avg"].any()
            expected = torch.outer(mean.mean(1), mean.mean(0)) / mean.mean()
            torch.testing.assert_close(first["exp_avg_sq"], expected, rtol=1e-5, atol=0)
    assert list(model.state_dict()) == ["0.weight", "0.bias", "2.weight", "2.bias"]
    job.load_final(model)


def test_a_compiled_model_gets_the_same_bits():
    compiled, _ = train(wrap=lambda model: torch.compile(model, backend="eager"))
    assert compiled.model_sha256 == train()[0].model_sha256


def test_a_factor_that_was_rounded_below_zero_gives_no_negative_moment():
    lowest = []

    def spoil(run):
        if state := run.optimizer.state.get(run.model[0].bias):
            lowest.append((run.step.round, int(state["step"]), float(state["exp_avg_sq"].min())))
            if run.step.round == 0 and state["step"] == EVERY:
                state["exp_avg_sq"][0] = -1e-20

    train(spoil)
    assert {value for round, step, value in lowest if (round, step) == (1, EVERY)} == {0.0}


def test_another_optimizer_is_refused():
    with pytest.raises(raftgrid.RaftgridError, match="needs torch.optim.Adam or AdamW"):
        train(optimizer=torch.optim.RMSprop)
