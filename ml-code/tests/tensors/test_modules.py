"""Parameters as trees, torch modules and JAX arrays. Tests whose packages are not installed are
skipped."""

import collections
import sys

import numpy as np
import pytest

import raftgrid
from raftgrid._tensors import pytree, tensor_file

Layer = collections.namedtuple("Layer", ["kernel", "bias"])


def tree():
    rng = np.random.default_rng(2)
    return {
        "layers": [
            Layer(rng.standard_normal((3, 2)), np.zeros(2, np.float32)),
            Layer(rng.standard_normal((2, 1)), np.ones(1, np.float32)),
        ],
        "scale": (np.asarray(np.float32(0.5)), None),
        "b": {10: np.zeros(1), 9: np.ones(1)},
    }


NAMES = {
    "layers.0.kernel",
    "layers.0.bias",
    "layers.1.kernel",
    "layers.1.bias",
    "scale.0",
    "b.10",
    "b.9",
}


def test_leaves_are_named_by_their_path():
    assert set(pytree.values(tree())) == NAMES
    assert pytree.values(np.ones(2)).keys() == {""}
    assert pytree.values({}) == {}
    for wrong, match in [
        ({"a": {"b": np.ones(1)}, "a.b": np.ones(1)}, "two leaves .* have the name `a.b`"),
        ({"a": [1.0]}, "parameter `a.0` is a float"),
        ({"a": "text"}, "parameter `a` is a str"),
    ]:
        with pytest.raises(raftgrid.TensorFileError, match=match):
            pytree.values(wrong)


def test_fill_overwrites_a_tree_and_returns_a_new_one(monkeypatch):
    # Another test may have imported JAX, which sorts the keys of the trees that it builds.
    monkeypatch.delitem(sys.modules, "jax", raising=False)
    before = tree()
    model = {name: array + 1 for name, array in pytree.values(before).items()}
    after = pytree.fill(before, model)
    assert (
        type(after["layers"][1]) is Layer
        and type(after["scale"]) is tuple
        and list(after["b"]) == [10, 9]
    )
    assert (
        after["scale"][1] is None
        and after["b"][9].tolist() == [2.0]
        and before["b"][9].tolist() == [2.0]
        and before["b"][9] is not after["b"][9]
    )
    assert after["layers"][0].bias.dtype == np.float32
    found = pytree.values(after)
    assert all(np.array_equal(found[name], model[name]) for name in NAMES)
    with pytest.raises(
        raftgrid.TensorFileError, match="don't fit the model: tensor `b.10` is unknown"
    ):
        pytree.fill(before, {name: array for name, array in model.items() if name != "b.10"})
    with pytest.raises(
        raftgrid.TensorFileError, match="don't fit the model: tensor `b.9` has dtype F64"
    ):
        pytree.fill(before, dict(model, **{"b.9": np.ones(1, np.float32)}))


def run(params, grads_of, **settings):
    """Trains with a tree. Returns the SHA-256 of the model and the final tree."""
    job = raftgrid.init(rounds=3, num_shards=2)
    assert job.init_model(params, raftgrid.Adam(0.1), **settings).ok
    for step in job.rounds():
        params = step.load(params)
        assert step.push(grads_of(params, step)).ok
    params = job.load_final(params)
    return job.model_sha256, params


def test_a_tree_gives_the_same_model_as_a_dict():
    def of_tree(params, step):
        return pytree.fill(
            params,
            {name: array * (1 + step.shard) for name, array in pytree.values(params).items()},
        )

    def of_dict(params, step):
        return {name: array * (1 + step.shard) for name, array in params.items()}

    found, final = run(tree(), of_tree)
    assert found == run(pytree.values(tree()), of_dict)[0]
    assert not np.array_equal(final["layers"][0].kernel, tree()["layers"][0].kernel)


@pytest.fixture
def jax():
    found = pytest.importorskip("jax", reason="jax is not installed")
    return found


def test_jax_trees_have_the_same_names(jax, monkeypatch):
    with_jax = pytree.values(tree())
    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, "jax")
        without = pytree.values(tree())
    assert set(with_jax) == set(without) == NAMES and all(
        np.array_equal(with_jax[name], without[name]) for name in NAMES
    )
    of_jax = jax.tree_util.tree_map(
        lambda leaf: jax.numpy.asarray(leaf, dtype=jax.numpy.float32), tree()
    )
    after = pytree.fill(of_jax, pytree.values(of_jax))
    leaves = jax.tree_util.tree_leaves(after)
    assert len(leaves) == 7 and all(isinstance(leaf, jax.Array) for leaf in leaves)
    assert jax.tree_util.tree_structure(after) == jax.tree_util.tree_structure(of_jax)
    half = {"w": jax.numpy.zeros(2, dtype=jax.numpy.bfloat16)}
    with pytest.raises(raftgrid.TensorFileError, match="`w` has dtype bfloat16"):
        raftgrid.init().init_model(half)


def test_jax_gives_the_same_model_as_numpy(jax):
    data = np.random.default_rng(0).standard_normal((8, 3)).astype(np.float32)
    goal = data @ np.array([1.0, -2.0, 0.5], np.float32)

    def loss(params, rows, wanted):
        return ((rows @ params["layer"]["w"] + params["layer"]["b"] - wanted) ** 2).mean()

    def grads_of(params, step):
        return jax.grad(loss)(params, data[step.shard :: 2], goal[step.shard :: 2])

    def plain(params, step):
        rows = data[step.shard :: 2]
        wanted = goal[step.shard :: 2]
        error = 2 * (rows @ params["layer.w"] + params["layer.b"] - wanted) / np.float32(len(rows))
        return {"layer.w": rows.T @ error, "layer.b": np.asarray(error.sum())}

    start = {"layer": {"w": jax.numpy.zeros(3), "b": jax.numpy.zeros(())}}
    _, found = run(start, grads_of)
    _, expected = run(
        {"layer.w": np.zeros(3, np.float32), "layer.b": np.zeros((), np.float32)}, plain
    )
    np.testing.assert_allclose(found["layer"]["w"], expected["layer.w"], rtol=1e-4)
    assert isinstance(found["layer"]["w"], jax.Array)


@pytest.fixture
def torch():
    found = pytest.importorskip("torch", reason="torch is not installed")
    return found


def network(torch, seed=1):
    torch.manual_seed(seed)
    return torch.nn.Sequential(
        torch.nn.Linear(3, 4), torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 1)
    )


def rows(torch, step):
    generator = torch.Generator().manual_seed(step.seed % 2**32)
    return torch.randn(6, 3, generator=generator) * (1 + step.shard)


def plain(module):
    """Returns the tensors of a module as the model has them."""
    return {
        name: tensor.detach()
        .numpy()
        .astype(np.float64 if "running" in name or "num" in name else np.float32)
        for name, tensor in module.state_dict().items()
    }


def test_the_numbers_of_persistent_workers_depend_only_on_the_step(torch):
    def loader():
        options = {"num_workers": 1, "persistent_workers": True, "multiprocessing_context": "fork"}
        return torch.utils.data.DataLoader([0], collate_fn=lambda _: torch.rand(()), **options)

    module = network(torch)
    kept = loader()
    job = raftgrid.init(rounds=2, num_shards=1)
    job.init_model(module, raftgrid.Adam(0.01))
    for step in job.rounds():
        step.load(module)
        numbers = list(kept)
        raftgrid.seeds.seed_generators(step.seed)
        assert list(loader()) == numbers, "a new process gets other numbers"
        module(rows(torch, step)).square().mean().backward()
        assert step.push(module).ok


def test_the_model_has_the_weighted_mean_of_the_buffers(torch):
    module = network(torch)
    weights = [6, 18]
    job = raftgrid.init(rounds=3, num_shards=2)
    job.init_model(module, raftgrid.Adam(0.01), combine=raftgrid.Clipped(1e-3), bits=8)
    expected = plain(module)
    means = []
    own = {}
    for step in job.rounds():
        module = network(torch, seed=step.round + 5)  # as in another process
        step.load(module)
        found = plain(module)
        for name in ("1.running_mean", "1.running_var", "1.num_batches_tracked"):
            np.testing.assert_allclose(found[name], expected[name], rtol=1e-6)
        module(rows(torch, step)).square().mean().backward()
        own[step.shard] = plain(module)
        assert step.push(module, weight=weights[step.shard]).ok
        if step.shard == 1:
            expected = {
                name: np.average([own[0][name], own[1][name]], axis=0, weights=weights)
                for name in expected
            }
            means.append(expected["1.running_mean"])
    module = network(torch, seed=9)
    assert job.load_final(module) is module and int(module[1].num_batches_tracked) == 3
    np.testing.assert_allclose(module[1].running_mean, means[-1], rtol=1e-6)
    assert not np.allclose(means[-1], 0) and not np.allclose(means[0], means[-1])
    # The file has the names and shapes of a state_dict.
    final = {name: torch.from_numpy(array) for name, array in job.load_final().items()}
    other = network(torch, seed=10)
    assert str(other.load_state_dict(final)) == "<All keys matched successfully>"
    samples = torch.randn(5, 3)
    assert torch.equal(other.eval()(samples), module.eval()(samples))


def test_buffers_that_do_not_change_keep_their_bits(torch):
    def fresh():
        module = torch.nn.Linear(3, 1)
        module.register_buffer("scale", torch.tensor([0.1, 1e-30, 3e38]))
        module.register_buffer("large", torch.tensor([2**53, -7]))
        module.register_buffer("flags", torch.tensor([True, False]))
        module.register_buffer("mask", torch.tensor([0.0, -float("inf")]))
        module.register_buffer("exact", torch.tensor([2**53 + 1]))
        module.register_buffer("cache", torch.zeros(2), persistent=False)
        return module

    module = fresh()
    job = raftgrid.init(rounds=4, num_shards=3)
    job.init_model(module, raftgrid.AdamW(0.1, weight_decay=0.5))
    for step in job.rounds():
        step.load(module)
        module(torch.ones(2, 3)).sum().backward()
        assert step.push(module, weight=1 / 3 + step.shard).ok
    names = {
        "weight",
        "bias",
        "scale",
        "large",
        "flags",
    }  # float64 has no exact value for the others
    assert set(job.load_final()) == names
    final = job.load_final(fresh())
    for name, buffer in fresh().named_buffers():
        assert torch.equal(buffer, dict(final.named_buffers())[name]), name


def test_deltas_average_the_buffers_whatever_the_optimizer(torch):
    for optimizer in (raftgrid.FedAvg(), raftgrid.DiLoCo(), raftgrid.FedAdam()):
        module = network(torch)
        job = raftgrid.init(rounds=1, num_shards=2)
        job.init_model(module, optimizer)
        counts = []
        means = []
        for step in job.rounds():
            step.load(module)
            before = {
                name: parameter.detach().numpy().copy()
                for name, parameter in module.named_parameters()
            }
            local = torch.optim.SGD(module.parameters(), lr=0.05)
            for _ in range(2 + 2 * step.shard):
                local.zero_grad()
                module(rows(torch, step)).square().mean().backward()
                local.step()
            counts.append(int(module[1].num_batches_tracked))
            means.append(module[1].running_mean.numpy().copy())
            assert step.push_delta(
                before if step.shard else None, module, weight=3 - 2 * step.shard
            ).ok
        assert counts == [2, 4]
        job.load_final(module)
        assert int(module[1].num_batches_tracked) == 2  # 2.5
        np.testing.assert_allclose(
            module[1].running_mean, np.average(means, axis=0, weights=[3, 1]), rtol=1e-5
        )


def test_a_shuffled_data_loader_gives_the_same_bits_when_a_shard_is_repeated(torch):
    samples = torch.utils.data.TensorDataset(
        torch.randn(32, 3, generator=torch.Generator().manual_seed(1))
    )

    def fresh():
        return torch.nn.Sequential(torch.nn.Linear(3, 4), torch.nn.Dropout(), torch.nn.Linear(4, 1))

    def train(drawn_before):
        """`drawn_before`: random numbers that this process drew before each step."""
        module = fresh()
        job = raftgrid.init(rounds=2, num_shards=2)
        module.load_state_dict(start)
        job.init_model(module, raftgrid.FedAvg())
        for step in job.rounds():
            step.load(module)
            local = torch.optim.SGD(module.parameters(), lr=0.1)
            for (batch,) in torch.utils.data.DataLoader(samples, batch_size=4, shuffle=True):
                local.zero_grad()
                module(batch).square().mean().backward()
                local.step()
            assert step.push_delta(None, module).ok
            torch.rand(drawn_before)
        job.load_final()
        return job.model_sha256

    start = fresh().state_dict()
    assert train(0) == train(5)


def test_a_round_of_sgd_equals_a_step_in_torch(torch):
    own = network(torch)
    optimizer = torch.optim.SGD(own.parameters(), lr=0.1, momentum=0.9)
    module = network(torch)
    job = raftgrid.init(rounds=3)
    job.init_model(module, raftgrid.SGD(0.1, 0.9))
    for step in job.rounds():
        step.load(module)
        module(rows(torch, step)).square().mean().backward()
        step.push(module)
        optimizer.zero_grad()
        own(rows(torch, step)).square().mean().backward()
        optimizer.step()
    for name, array in job.load_final().items():
        np.testing.assert_allclose(array, own.state_dict()[name], rtol=1e-4, atol=1e-6)


def test_frozen_parameters_stay_until_they_are_trained(torch):
    module = network(torch)
    module.requires_grad_(False)[2].requires_grad_(True)
    unused = torch.nn.Linear(2, 2)
    both = torch.nn.ModuleDict({"used": module, "unused": unused})
    job = raftgrid.init(rounds=4, num_shards=2)
    job.init_model(both, raftgrid.AdamW(0.1, weight_decay=0.5), trained_later=[module[0].weight])
    first = plain(both)
    for step in job.rounds():
        step.load(both)
        with pytest.raises(raftgrid.TensorFileError, match="call loss.backward"):
            step.push(both)
        changed = {
            name for name, array in plain(both).items() if not np.array_equal(array, first[name])
        }
        changed -= {name for name in changed if "running" in name or "num" in name}
        last = {"used.2.weight", "used.2.bias"}
        assert changed == (
            set() if step.round == 0 else last if step.round < 3 else last | {"used.0.weight"}
        )
        module[0].weight.requires_grad_(step.round >= 2)
        module(rows(torch, step)).square().mean().backward()
        assert step.push(both).ok
    assert set(both.state_dict()) - set(job.load_final()) == {
        "used.0.bias",
        "used.1.weight",
        "used.1.bias",
    }


def test_gradients_by_name_need_no_buffers(torch):
    def run(pushes):
        module = network(torch).eval()
        module[0].bias.requires_grad_(False)
        job = raftgrid.init(rounds=2)
        job.init_model(module, raftgrid.SGD(0.1))
        for step in job.rounds():
            step.load(module)
            module(rows(torch, step)).square().mean().backward()
            assert pushes(step, module).ok
        job.load_final()
        return job.model_sha256

    def gradients(module):
        return {name: p.grad.numpy() for name, p in module.named_parameters() if p.grad is not None}

    def deltas(step, module):
        trained = {
            name: p.detach().numpy() for name, p in module.named_parameters() if p.grad is not None
        }
        after = {name: array - gradients(module)[name] for name, array in trained.items()}
        return step.push_delta(None, after)

    expected = run(lambda step, module: step.push(module))
    assert run(lambda step, module: step.push(gradients(module))) == expected
    assert run(deltas) != expected  # other roundings


def test_activation_checkpointing_changes_no_name_and_hides_no_buffer(torch):
    from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper

    def build(wrap):
        return torch.nn.Sequential(wrap(torch.nn.Sequential(torch.nn.BatchNorm1d(2))))

    names = set(build(lambda block: block).state_dict())
    assert set(pytree.values(build(checkpoint_wrapper))) == names
    assert (
        set(pytree.values(build(lambda block: checkpoint_wrapper(torch.nn.DataParallel(block)))))
        == names
    )


def test_the_names_do_not_depend_on_wrappers(torch):
    module = network(torch)
    names = set(pytree.values(module))
    assert names == set(module.state_dict())
    inner = torch.nn.Sequential(
        torch.compile(module[0], backend="eager"), module[1], torch.nn.DataParallel(module[2])
    )
    for wrapped in (torch.compile(module, backend="eager"), torch.nn.DataParallel(module), inner):
        assert set(pytree.values(wrapped)) == names != set(wrapped.state_dict())
    job = raftgrid.init(rounds=1)
    compiled = torch.compile(torch.nn.DataParallel(module), backend="eager")
    job.init_model(compiled)
    for step in job.rounds():
        step.load(compiled)
        compiled(rows(torch, step)).sum().backward()
        assert step.push(compiled).ok
    assert set(job.load_final()) == names and job.load_final(network(torch))

    class Own(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.module = torch.nn.Linear(1, 1)  # not a wrapper

    assert set(pytree.values(Own())) == {"module.weight", "module.bias"}


@pytest.mark.parametrize("name", ["bfloat16", "float16"])
def test_the_job_keeps_parameters_of_16_bits_in_float32(torch, name):
    module = torch.nn.Linear(3, 1, dtype=getattr(torch, name))
    torch.nn.init.ones_(module.weight)
    job = raftgrid.init(rounds=100)
    job.init_model(module, raftgrid.SGD(1e-4))
    for step in job.rounds():
        step.load(module)
        module(torch.ones(1, 3, dtype=module.weight.dtype)).sum().backward()
        assert step.push(module).ok
    # Each step is too small for 16 bits.
    np.testing.assert_allclose(job.load_final()["weight"], 0.99, rtol=1e-5)
    job.load_final(module)
    assert module.weight.dtype == getattr(torch, name) and (module.weight < 1).all()
    assert torch.ones_like(module.weight).sub(1e-4).eq(1).all()


def test_deltas_and_mismatches_of_modules(torch):
    module = network(torch)
    other = torch.nn.Linear(3, 4)
    job = raftgrid.init(rounds=1)
    job.init_model(module, raftgrid.FedAvg())
    (step,) = [next(job.rounds())]
    step.load(module)
    local = torch.optim.SGD(module.parameters(), lr=0.05)
    for _ in range(3):
        local.zero_grad()
        module(rows(torch, step)).square().mean().backward()
        local.step()
    assert step.push_delta(None, module).ok
    list(job.rounds())
    for name, array in job.load_final().items():
        np.testing.assert_allclose(array, module.state_dict()[name], rtol=1e-5, atol=1e-7)
    with pytest.raises(
        raftgrid.TensorFileError,
        match="the parameters of the module don't fit the model: tensor `0.bias` is missing",
    ):
        job.load_final(other)
    with pytest.raises(
        raftgrid.TensorFileError,
        match="`weight` has dtype complex64, it must be float32 or float64",
    ):
        raftgrid.init().init_model(torch.nn.Linear(1, 1, dtype=torch.complex64))


def test_the_platform_fingerprint_has_the_imported_frameworks(monkeypatch):
    import json
    import types

    from raftgrid._trainer.fingerprint import platform_fingerprint

    def found():
        platform_fingerprint.cache_clear()
        return json.loads(platform_fingerprint())

    monkeypatch.delitem(sys.modules, "torch", raising=False)
    monkeypatch.delitem(sys.modules, "jax", raising=False)
    assert "torch" not in found() and "jax" not in found()
    monkeypatch.setitem(sys.modules, "torch", types.SimpleNamespace(__version__="9.9"))
    assert found()["torch"] == "9.9"
    platform_fingerprint.cache_clear()


def test_tensor_files_of_trees_are_canonical():
    values = pytree.values(tree())
    assert tensor_file.to_bytes(values) == tensor_file.to_bytes(
        dict(reversed(list(values.items())))
    )
