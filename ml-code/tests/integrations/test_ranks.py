"""Several ranks inside a trainer: DDP, FSDP2 and tensor parallelism, in each kind of loop."""

import pytest

pytest.importorskip("torch")

from unittest import mock

import lightning_script
import plain_script
import torch
import trainer_script
from forked_jobs import assert_same_files, logged
from lightning.pytorch.strategies import FSDPStrategy
from toy_training import save_whole

import raftgrid
from raftgrid import RaftgridError
from raftgrid.selftest._folder_job import AFTER_END

FSDP = {"fsdp": True, "fsdp_config": {"auto_wrap_policy": "SIZE_BASED_WRAP", "min_num_params": 99}}
SHARDED_FILES = {
    "fsdp": True,
    "fsdp_config": FSDP["fsdp_config"] | {"state_dict_type": "SHARDED_STATE_DICT"},
    # The best model is then an early one. If it is the last, each rank of the Trainer tests for its
    # folder while the others create it, and they may hang, also without raftgrid.
    "greater_is_better": True,
}
LIGHTNING_FSDP = {"devices": 2, "mesh": (2, 1)}


def case(name, script, options, is_slow=True):
    return pytest.param(script.script, options, id=name, marks=[pytest.mark.campaign] * is_slow)


@pytest.mark.parametrize(
    "script, options",
    [
        case("plain-ddp", plain_script, {}),
        case("trainer-ddp", trainer_script, {}),
        case("trainer-fsdp", trainer_script, FSDP, is_slow=False),
        case("trainer-fsdp-bfloat16", trainer_script, FSDP | {"dtype": torch.bfloat16}),
        case("trainer-fsdp-frozen-sharded-files", trainer_script, SHARDED_FILES | {"frozen": True}),
        case("lightning-ddp", lightning_script, {"devices": 2}),
        case("lightning-fsdp", lightning_script, LIGHTNING_FSDP | {"frozen": True}, is_slow=False),
        case(
            "lightning-fsdp-bfloat16", lightning_script, LIGHTNING_FSDP | {"dtype": torch.bfloat16}
        ),
        case("lightning-fsdp-one-file", lightning_script, {"devices": 2, "mesh": (2, 1, False)}),
        case("lightning-tensor-parallel", lightning_script, {"devices": 2, "mesh": (1, 2)}),
    ],
)
def test_two_ranks_with_kills_equal_the_script_before_the_port(jobs, script, options):
    port = jobs.port(script, 1, [3, AFTER_END], ranks=2, **options)
    assert_same_files(jobs.original(script, ranks=2, **options), port.folders[0])


@pytest.mark.campaign
@pytest.mark.parametrize(
    "script, options",
    [case("trainer", trainer_script, FSDP), case("lightning", lightning_script, LIGHTNING_FSDP)],
)
def test_two_shards_with_fsdp_and_kills_equal_their_calm_run(jobs, script, options):
    calm = jobs.port(script, 2, ranks=2, rows=80, **options)
    killed = jobs.port(script, 2, [2, 4], ranks=2, rows=80, **options)
    assert_same_files(calm.folders[0], killed.folders[0])


def flat_parameters_in_a_trainer(ported):
    trainer_script.script(
        ported, fsdp=True, fsdp_config={"version": 1, "sync_module_states": False}
    )


def flat_parameters_in_lightning(ported):
    class OnCpus(FSDPStrategy):
        """Lightning refuses the class itself without a GPU."""

    lightning_script.script(ported, devices=2, strategy=OnCpus())


def late_layer(ported):
    def configure_model(module):
        module.head = torch.nn.Linear(2, 2)

    lightning_script.Module.configure_model = configure_model  # only in this fork
    lightning_script.script(ported, devices=2)


@pytest.mark.parametrize(
    "script, words",
    [
        (flat_parameters_in_a_trainer, 'write fsdp_config={"version": 2}'),
        (flat_parameters_in_lightning, r"write strategy=ModelParallelStrategy\(2, 1\)"),
        (late_layer, "`head.bias`: make all layers before Rounds"),
    ],
)
def test_what_rounds_cannot_average_is_refused_with_the_line_to_change(jobs, script, words):
    with pytest.raises(RaftgridError, match=words):
        jobs.port(script, 1, ranks=2)


def wide_layers(ported, hands_over_wrapper=True):
    """With 3 ranks, DDP's all-reduce gives other bits after a restart."""
    torch.distributed.init_process_group("gloo")
    torch.manual_seed(0)
    layers = [torch.nn.Linear(101, 101) for _ in range(4)]
    module = torch.nn.Sequential(torch.nn.Embedding(9, 101, sparse=True), *layers)
    model = torch.nn.parallel.DistributedDataParallel(module, bucket_cap_mb=0.05)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    declared = model if hands_over_wrapper else module
    run = raftgrid.Run(declared, every=2) if ported else None
    torch.manual_seed(torch.distributed.get_rank())
    exchanges = mock.Mock(wraps=torch.distributed.all_to_all_single)
    torch.distributed.all_to_all_single = exchanges
    for _ in run.batches(range(6)) if ported else range(6):
        exchanges.reset_mock()
        optimizer.zero_grad()
        model(torch.randint(9, (4,))).square().mean().backward()
        optimizer.step()
    assert exchanges.call_count > 1 or not (ported and hands_over_wrapper), "it has several buckets"
    save_whole(module, "final.pt")


def test_three_ranks_of_ddp_keep_their_buckets_and_their_bits(jobs):
    calm = jobs.port(wide_layers, 1, ranks=3).folders[0]
    assert_same_files(calm, jobs.port(wide_layers, 1, [2], ranks=3).folders[0])
    original = jobs.original(wide_layers, ranks=3)
    torch.testing.assert_close(torch.load(calm / "final.pt"), torch.load(original / "final.pt"))


@pytest.mark.campaign
@pytest.mark.parametrize(
    "script, options",
    [
        case("trainer", trainer_script, {"ddp_find_unused_parameters": False}),
        case("lightning", lightning_script, {"devices": 3}),
    ],
)
def test_three_ranks_of_a_framework_keep_their_bits(jobs, script, options):
    calm = jobs.port(script, 1, ranks=3, **options)
    assert_same_files(calm.folders[0], jobs.port(script, 1, [3], ranks=3, **options).folders[0])


@pytest.mark.campaign
def test_three_ranks_without_the_wrapper_get_a_warning(jobs):
    job = jobs.port(logged(wide_layers), 1, ranks=3, hands_over_wrapper=False)
    log = (job.folders[0] / "log").read_text()
    assert log.count("give raftgrid the DistributedDataParallel wrapper") == 1
