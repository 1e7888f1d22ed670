"""Frozen tensors and adapters, without a cluster and with a fake one."""

import copy
import hashlib
import json
import tracemalloc

import numpy as np
import pytest

torch = pytest.importorskip("torch")

import safetensors.torch  # noqa: E402
from fake_artifacts import Store  # noqa: E402
from fake_keys import Replica, Table  # noqa: E402
from fake_workerd import TOKEN, FakeWorkerd  # noqa: E402
from torch import nn  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

import raftgrid  # noqa: E402
from raftgrid import export  # noqa: E402
from raftgrid._generated import job_pb2  # noqa: E402
from raftgrid._tensors import adapter, pytree, tensor_file  # noqa: E402
from raftgrid._tensors.frozen import Description  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore")
INPUTS = torch.randn(8, 64, generator=torch.Generator().manual_seed(1))


def network(seed=0):
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(64, 64), nn.BatchNorm1d(64), nn.Linear(64, 1))


def partly_frozen(seed=0):
    module = network(seed)
    module[0].requires_grad_(False)
    return module


def train(job, module, in_step=lambda step: None, **options):
    job.init_model(module, raftgrid.SGD(0.01), **options)
    for step in job.rounds():
        step.load(module)
        in_step(step)
        module(INPUTS).square().mean().backward()
        assert step.push(module).ok
    return job.load_final(module)


def model_file(job):
    return job._backend.get_model(None, b"")[1]


class Cluster:
    """A fake workerd, and a fake replica for the artifacts."""

    def __init__(self, monkeypatch, folder):
        self.store = Store()
        self.workerd = FakeWorkerd().start()
        self.folder = folder
        self.replica = Replica(Table(), self.store)
        monkeypatch.setenv("RAFTGRID_ENDPOINTS", self.replica.address)
        monkeypatch.setenv("RAFTGRID_TASK_API", f"127.0.0.1:{self.workerd.port}")
        monkeypatch.setenv("RAFTGRID_TOKEN", TOKEN)
        monkeypatch.setattr(export, "_get_job", lambda client, name: job_pb2.Job(job_id=name))

    def export(self):
        self.store.by_id["job-1/model@latest"] = self.workerd.models[-1]
        return export.main(["job-1", "--model", str(self.folder)])


@pytest.fixture
def fake(monkeypatch, tmp_path):
    made = Cluster(monkeypatch, tmp_path / "export")
    yield made
    made.workerd.halt()
    made.replica.server.stop(None)


def test_frozen_parameters_leave_the_model_and_the_others_get_the_same_bits():
    job = raftgrid.init(rounds=3)
    whole = raftgrid.init(rounds=3)
    module = partly_frozen()
    train(job, partly_frozen())
    train(whole, module, trained_later=module[0])
    found = job.load_final()
    expected = whole.load_final()
    assert set(expected) - set(found) == {"0.weight", "0.bias"}
    assert all(np.array_equal(array, expected[name]) for name, array in found.items())
    assert b"__metadata__" not in model_file(whole)
    digest = hashlib.sha256(
        safetensors.torch.save({f"0.{k}": v for k, v in module[0].state_dict().items()})
    )
    start = (
        r'{"__metadata__":{"raftgrid":"{\"frozen\":\"'
        + digest.hexdigest()
        + r'\"}"},"1.num_batches_tracked":'
    )
    assert model_file(job)[8:].startswith(start.encode())


def test_a_frozen_base_is_not_copied():
    module = partly_frozen()
    module.large = nn.Parameter(torch.zeros(4 << 20, dtype=torch.bfloat16), requires_grad=False)
    train(raftgrid.init(rounds=1), partly_frozen())  # imports
    with torch.profiler.profile(
        activities=[torch.profiler.ProfilerActivity.CPU], profile_memory=True
    ) as profile:
        tracemalloc.start()
        train(raftgrid.init(rounds=2), module)
        peak_bytes = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    assert max(peak_bytes, *(event.cpu_memory_usage for event in profile.events())) < 4 << 20


WRITES = {
    "in place": lambda weight: weight[1, 1].add_(1),
    "through data": lambda weight: weight.data.mul_(0.99),
    "new data": lambda weight: setattr(weight, "data", weight.data + torch.eye(64).flip(0)),
}


@pytest.mark.parametrize("write", WRITES)
def test_a_write_to_a_frozen_tensor_fails_its_own_step(write):
    job = raftgrid.init(rounds=3)
    module = partly_frozen()
    with pytest.raises(raftgrid.RaftgridError, match="`0.weight` has changed.*trained_later"):
        train(job, module, lambda step: WRITES[write](module[0].weight))
    assert not job._backend._accepted and not job._backend.metrics


def test_a_hidden_write_to_one_value_fails_its_own_step():
    module = partly_frozen()
    with pytest.raises(raftgrid.RaftgridError, match="`0.weight` has changed"):
        train(raftgrid.init(rounds=3), module, lambda step: module[0].weight.data[0, 1].add_(1))


def test_a_write_that_no_mark_shows_fails_the_last_round(monkeypatch):
    monkeypatch.setattr("raftgrid._tensors.frozen._marks", lambda tensors: {})
    job = raftgrid.init(rounds=3)
    module = partly_frozen()
    with pytest.raises(raftgrid.RaftgridError, match="a frozen tensor has changed"):
        train(job, module, lambda step: module[0].weight.data[0, 1].add_(1))
    assert len(job._backend.metrics) == 2


def test_frozen_tensors_may_move():
    module = partly_frozen()
    train(raftgrid.init(rounds=3), module, lambda step: module.double().float())


def test_a_gradient_of_a_layer_that_is_frozen_again_is_refused():
    job = raftgrid.init()
    module = partly_frozen()
    job.init_model(module)
    step = next(job.rounds())
    module.requires_grad_(True)(INPUTS).sum().backward()
    module[0].requires_grad_(False)
    for pushed in (module, {"2.bias": np.ones(1, np.float32)}):
        with pytest.raises(raftgrid.RaftgridError, match="`0.weight` was frozen at the start"):
            step.push(pushed)


def test_wrong_declarations_get_an_error():
    with pytest.raises(ValueError, match="isn't in the model"):
        raftgrid.init().init_model(partly_frozen(), trained_later=["0.weight"])
    with pytest.raises(raftgrid.RaftgridError, match="all parameters are frozen"):
        raftgrid.init().init_model(network().requires_grad_(False))


def test_another_module_needs_the_same_frozen_tensors():
    job = raftgrid.init(rounds=1)
    module = train(job, partly_frozen())
    assert torch.equal(job.load_final(network())[2].weight, module[2].weight)
    other = network(seed=1)
    for _ in range(2):
        with pytest.raises(raftgrid.RaftgridError, match="aren't those of the job's model"):
            job.load_final(other)


def test_a_late_trainer_needs_the_same_frozen_tensors(fake):
    train(raftgrid.init(), partly_frozen())
    for other in (partly_frozen(seed=1), network()):
        with pytest.raises(raftgrid.RaftgridError, match="needs frozen tensors with SHA-256"):
            train(raftgrid.init(), other)
    assert fake.store.puts == 1


def test_a_complete_first_model_replaces_frozen_parameters(fake):
    first = network(seed=1)
    raftgrid.init().init_model(pytree.values(first))
    assert torch.equal(train(raftgrid.init(), partly_frozen())[0].weight, first[0].weight)
    assert fake.store.puts == 0 and fake.export() == 0
    safetensors.torch.load_model(network(), fake.folder / "model.safetensors")


@pytest.mark.parametrize("is_init_task", [True, False])
def test_the_frozen_tensors_are_stored_once_and_before_the_first_step(fake, is_init_task):
    puts_before_model = []
    fake.workerd.is_init_task = is_init_task
    fake.workerd.faults["InitModel"] = [lambda *_: puts_before_model.append(fake.store.puts)]
    for _ in range(2):
        assert raftgrid.init().init_model(partly_frozen()).ok
        assert fake.store.puts == 1
    assert puts_before_model == [int(is_init_task)]
    # The cluster deletes this kind and form of name with the job.
    (name,) = fake.store.names
    assert name.rpartition("/")[0] == "job-1/trainer-0/frozen" and fake.store.kinds == [
        "checkpoint"
    ]


def test_a_trainer_stores_them_if_the_maker_of_the_first_model_did_not(fake):
    raftgrid.init().init_model(partly_frozen(), store_frozen=False)
    raftgrid.init().init_model(partly_frozen())
    assert fake.store.puts == 1


def test_the_export_is_complete_and_keeps_the_frozen_dtypes(fake, capsys):
    module = partly_frozen()
    others = (
        torch.tensor([1, -2, 3]).char(),
        torch.rand(3, 5).bfloat16().T,
        torch.tensor(7),
        torch.zeros(0, 2),
    )
    for number, tensor in enumerate(others):
        module.register_parameter(f"other{number}", nn.Parameter(tensor, requires_grad=False))
    train(raftgrid.init(), module)
    assert fake.export() == 0
    found = safetensors.torch.load_file(fake.folder / "model.safetensors")
    torch.testing.assert_close(found, dict(module.state_dict()), check_dtype=False)
    assert [found[f"other{number}"].dtype for number in range(4)] == [
        tensor.dtype for tensor in others
    ]
    assert fake.export() == 1 and "exists" in capsys.readouterr().err


def test_an_incomplete_model_is_not_exported(fake, capsys):
    train(raftgrid.init(), partly_frozen(), store_frozen=False)
    assert fake.export() == 1 and "would be incomplete" in capsys.readouterr().err
    assert not fake.folder.exists()


def base():
    module = network()
    module.register_buffer("quantized", torch.arange(5, dtype=torch.int32))
    return module


def lora(name="default", module=None, **settings):
    peft = pytest.importorskip("peft")
    return peft.get_peft_model(
        module or base(), peft.LoraConfig(**{"target_modules": ["0"], **settings}), name
    )


def train_locally(module, rows, loss_of):
    optimizer = torch.optim.AdamW(module.parameters(), 0.01)
    job = raftgrid.init()
    job.init_model(module, raftgrid.DiLoCo())
    for step in job.rounds():
        step.load(module)
        for batch in DataLoader(rows, 4):
            loss_of(batch).backward()
            optimizer.step()
        step.push_delta(None, module)
    job.load_final(module)
    return job


@pytest.mark.parametrize(
    "settings", [{}, {"use_dora": True, "name": "own"}, {"modules_to_save": ["2"]}]
)
def test_peft_loads_the_adapter_of_a_plain_loop_with_its_running_means(fake, settings):
    module = lora(**settings)
    job = train_locally(module, INPUTS, lambda batch: module(batch).square().mean())
    assert "checkpoint" not in fake.store.kinds and fake.export() == 0
    assert not any("base_layer" in name or "quantized" in name for name in job.load_final())
    assert {path.name for path in fake.folder.iterdir()} == {
        "adapter_model.safetensors",
        "adapter_config.json",
    }
    loaded = pytest.importorskip("peft").PeftModel.from_pretrained(base(), fake.folder)
    assert torch.equal(loaded.eval()(INPUTS), module.eval()(INPUTS))
    assert not torch.allclose(loaded(INPUTS), base().eval()(INPUTS))


@pytest.mark.parametrize("targets", [["q_proj"], ["q_proj", "embed_tokens"]])
def test_an_adapter_has_the_new_rows_of_resized_embeddings(fake, tmp_path, caplog, targets):
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    sizes = dict(
        vocab_size=32,
        hidden_size=16,
        intermediate_size=16,
        num_hidden_layers=1,
        num_attention_heads=2,
    )
    config = transformers.LlamaConfig(**sizes, tie_word_embeddings=len(targets) == 1)
    transformers.LlamaForCausalLM(config).save_pretrained(tmp_path / "base")

    def resized(seed):
        torch.manual_seed(seed)
        module = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "base")
        module.resize_token_embeddings(36, mean_resizing=False)
        return module

    module = lora(module=resized(1), target_modules=targets)
    tokens = torch.arange(36).view(4, 9)
    train_locally(module, tokens, lambda batch: module(batch, labels=batch).loss)
    assert fake.export() == 0
    loaded = peft.PeftModel.from_pretrained(resized(2), fake.folder)
    assert torch.equal(loaded.eval()(tokens).logits, module.eval()(tokens).logits)

    assert "failed to read the config" not in caplog.text
    (tmp_path / "base").rename(tmp_path / "moved")
    assert not adapter.resized_embeddings(module) and "pass them as trained_later" in caplog.text


def test_a_buffer_of_the_base_may_change_only_if_it_is_declared():
    module = lora()
    declared = copy.deepcopy(module)
    with pytest.raises(raftgrid.RaftgridError, match="quantized` has changed"):
        train(raftgrid.init(rounds=2), module, lambda step: module.quantized.add_(1))
    train(
        raftgrid.init(rounds=2),
        declared,
        lambda step: declared.quantized.add_(1),
        trained_later=declared.quantized,
    )
    assert declared.quantized[0] == 2


def test_an_adapter_with_a_frozen_part_is_exported_as_a_complete_model(fake):
    module = lora()
    module.base_model.model[0].lora_A.requires_grad_(False)
    train(raftgrid.init(), module)
    assert fake.export() == 0 and [path.name for path in fake.folder.iterdir()] == [
        "model.safetensors"
    ]
    safetensors.torch.load_model(lora(), fake.folder / "model.safetensors")


def test_the_description_has_no_path_and_no_order_of_a_set(tmp_path):
    def config(base_name):
        job = raftgrid.init()
        module = base()
        module.name_or_path = base_name
        job.init_model(lora(module=module, target_modules=list("9876543") + ["2", "0"]))
        text = tensor_file.description(model_file(job))
        assert text == json.dumps(json.loads(text), sort_keys=True, separators=(",", ":"))
        return Description.of_model(model_file(job)).adapter_config

    assert (
        config(str(tmp_path))
        == {**config("lab/base"), "base_model_name_or_path": None}
        != config("lab/base")
    )
    assert config("lab/base")["target_modules"] == list("023456789")


def test_a_trainer_needs_the_settings_of_the_jobs_adapter(fake):
    raftgrid.init().init_model(lora())
    with pytest.raises(raftgrid.RaftgridError, match="`lora_alpha` differs"):
        raftgrid.init().init_model(lora(lora_alpha=3))
