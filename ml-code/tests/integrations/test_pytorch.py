"""Plain PyTorch loops, Hugging Face's Trainer and Lightning as train jobs.

Each process of a cluster needs seconds to import these libraries. So only one example runs on a
cluster, unless PYTORCH_MATRIX=1.
"""

import contextlib
import copy
import functools
import json
import os
import pickle
import signal
import subprocess
import sys
import time
from pathlib import Path
from pydoc_data.topics import topics

import pytest

torch = pytest.importorskip("torch")

import pytorch_loops as loops  # noqa: E402
from pytorch_loops import ACCUMULATE, BATCH, EVERY, Network, Points, shift_of  # noqa: E402
from torch.utils import data  # noqa: E402

import raftgrid  # noqa: E402
from raftgrid import export  # noqa: E402
from raftgrid._client import artifacts  # noqa: E402
from raftgrid._client.control_plane import Client  # noqa: E402
from raftgrid.pytorch import Run  # noqa: E402

EXAMPLES = Path(__file__).parents[2] / "examples" / "pytorch"
PACKAGES = {"plain": "torch", "trainer": "transformers", "lightning_module": "lightning"}
MATRIX = [(integration, mode) for integration in PACKAGES for mode in ("diloco", "gradients")]
ON_CLUSTER = MATRIX if os.environ.get("PYTORCH_MATRIX") else MATRIX[:1]
TASK_ENVIRONMENT = {"PYTHONHASHSEED": "0"}
ROUNDS = 12
SHARDS = 4
PRETRAINED = "distilbert/distilgpt2"
LORA_ROUNDS = 3
LORA_SHARDS = 2
GATED = """
import os, runpy, time, raftgrid
push = raftgrid.Step.push_delta
def wait_and_push(step, *args, **options):
    while step.round == 1 and not os.path.exists({gate!r}):
        time.sleep(0.05)
    return push(step, *args, **options)
raftgrid.Step.push_delta = wait_and_push
runpy.run_path({script!r}, run_name="__main__")
"""
"""Runs a script, which can't finish its second round before a file exists."""
PARTLY_FROZEN = """
import raftgrid, torch
job = raftgrid.init()
module = torch.nn.Linear(2, 1)
for parameter in module.parameters():
    torch.nn.init.constant_(parameter, 3)
module.weight.requires_grad_(False)
job.init_model(module, raftgrid.SGD(0.1))
for step in job.rounds():
    step.load(module)(torch.ones(2)).backward()
    step.push(module)
"""

pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    """The frameworks write into the current folder."""
    monkeypatch.chdir(tmp_path)
    torch.set_num_threads(1)


def arguments(mode):
    return ["--mode", mode, "--every", "4"]


def run_alone(integration, mode):
    """Returns the SHA-256 of an example's model, after it has checked that the loss fell."""
    pytest.importorskip(PACKAGES[integration])
    job = {"RAFTGRID_ROUNDS": str(ROUNDS), "RAFTGRID_NUM_SHARDS": str(SHARDS)}
    environ = {
        **os.environ,
        **TASK_ENVIRONMENT,
        **job,
        "PYTHONPATH": str(Path(raftgrid.__file__).parents[1]),
    }
    command = [sys.executable, "-B", EXAMPLES / f"{integration}.py", *arguments(mode)]
    done = subprocess.run(command, env=environ, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    losses = [float(line.split("loss=")[1]) for line in lines if line.startswith("round ")]
    assert len(losses) == ROUNDS and losses[-1] < losses[0] - 1
    assert json.loads(lines[-1].removeprefix("result "))["test_loss"] < losses[0] - 1
    return lines[-2].removeprefix("model sha256=")


def submit(cluster, name, integration, mode, trainers):
    sizes = ["--rounds", ROUNDS, "--shards", SHARDS, "--trainers", trainers]
    cluster.run(
        "train",
        EXAMPLES / f"{integration}.py",
        "--name",
        name,
        *sizes,
        "--verify",
        0.2,
        "--",
        *arguments(mode),
    )


def wait_for(cluster, name, condition):
    """Returns the job when it meets the condition. It fails the test if the job ends before."""
    while not condition(job := cluster.json("job", "describe", name)):
        assert not job["finished_at_ms"], cluster.run("job", "logs", name).stdout
        time.sleep(0.05)
    return job


def final_sha256(cluster, name, gradients=ROUNDS * SHARDS):
    waited = cluster.run("job", "wait", name, check=False)
    assert waited.returncode == 0, waited.stderr + cluster.run("job", "logs", name).stdout
    audit = cluster.json("job", "audit", name)
    assert (audit["accepted"], audit["lost"], audit["mismatches"]) == (gradients, 0, 0)
    return audit["model_sha256"]


def trainers_by_node(cluster):
    """Returns the process ids of the trainers of this cluster."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        try:
            pairs = (
                pair.split("=", 1)
                for pair in (process / "environ").read_text().split("\0")
                if "=" in pair
            )
            environ = dict(pairs)
            program = (process / "exe").resolve()
        except (OSError, UnicodeDecodeError):
            continue
        if environ.get("RAFTGRID_DIR", "").startswith(
            str(cluster.folder)
        ) and program.name.startswith("python"):
            found[environ["RAFTGRID_NODE"]] = int(process.name)
    return found


def kill_and_restart(cluster, node):
    cluster.run("dev", "kill", node)
    cluster.run("dev", "restart", node)


@contextlib.contextmanager
def stopped(*processes):
    for process in processes:
        os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGCONT)


@pytest.mark.campaign
@pytest.mark.parametrize("integration, mode", ON_CLUSTER)
def test_an_example_has_the_same_bits_alone_on_one_worker_and_on_four_that_fail(
    cluster, integration, mode
):
    alone = run_alone(integration, mode)
    running = cluster(workers=4, slots=1)
    submit(running, "calm", integration, mode, trainers=1)
    assert final_sha256(running, "calm") == alone

    submit(running, "faults", integration, mode, trainers=4)
    workers = {node["name"]: node["pid"] for node in running.json("dev", "status")["nodes"]}
    first = "worker-1"
    second = "worker-2"
    stalled = "worker-3"
    wait_for(running, "faults", lambda job: job["rounds_committed"] >= 1)
    trainers = trainers_by_node(running)
    assert trainers
    with stopped(workers[stalled], *(pid for node, pid in trainers.items() if node == stalled)):
        # The others wait, so that the job can't end before the kills.
        with stopped(*(pid for node, pid in trainers.items() if node != stalled)):
            before = running.json("job", "describe", "faults")["rounds_committed"]
            print(f"the faults begin after round {before}")
            kill_and_restart(running, first)
            kill_and_restart(running, running.leader())
        wait_for(running, "faults", lambda job: job["rounds_committed"] >= min(before + 2, ROUNDS))
    kill_and_restart(running, second)
    assert final_sha256(running, "faults") == alone


@pytest.mark.campaign
@pytest.mark.parametrize("integration", ["trainer", "lightning_module"])
def test_the_example_of_a_framework_learns(integration):
    run_alone(integration, "diloco")


@pytest.mark.campaign
@pytest.mark.parametrize("lora", [True, False] if os.environ.get("PYTORCH_MATRIX") else [True])
def test_a_pretrained_model_has_the_same_bits_after_kills_and_from_pretrained_loads_it(
    cluster, tmp_path, lora
):
    peft = pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    try:
        base = transformers.AutoModelForCausalLM.from_pretrained(PRETRAINED)
        tokenizer = transformers.AutoTokenizer.from_pretrained(PRETRAINED)
    except OSError as error:
        pytest.skip(f"the hub can't be reached: {error}")
    script = EXAMPLES / "finetune.py"
    options = ["--lora", "4"] * lora + [
        "--length",
        "16",
        "--batch",
        "2",
        "--every",
        "2",
        "--held-out",
        "8",
    ]
    sizes = {"RAFTGRID_ROUNDS": str(LORA_ROUNDS), "RAFTGRID_NUM_SHARDS": str(LORA_SHARDS)}
    environ = {
        **os.environ,
        **TASK_ENVIRONMENT,
        **sizes,
        "PYTHONPATH": str(Path(raftgrid.__file__).parents[1]),
    }
    alone = subprocess.run(
        [sys.executable, "-B", script, *options], env=environ, capture_output=True, text=True
    )
    assert alone.returncode == 0, alone.stderr
    *_, model_line, result_line = alone.stdout.splitlines()
    result = json.loads(result_line.removeprefix("result "))
    assert result["loss_after"] < result["loss_before"] - 0.05

    gated = tmp_path / "script" / "gated.py"
    gate = tmp_path / "gate"
    gated.parent.mkdir()
    gated.write_text(GATED.format(gate=str(gate), script=str(script)))
    running = cluster(workers=2, slots=1)
    sizes = [
        "--rounds",
        LORA_ROUNDS,
        "--shards",
        LORA_SHARDS,
        "--trainers",
        2,
        "--aggregators",
        "workers",
    ]
    running.run("train", gated, "--name", "tuned", *sizes, "--", *options)
    wait_for(running, "tuned", lambda job: job["rounds_committed"] >= 1)
    kill_and_restart(running, "worker-1")
    kill_and_restart(running, running.leader())
    gate.touch()
    assert final_sha256(running, "tuned", LORA_ROUNDS * LORA_SHARDS) == model_line.removeprefix(
        "model sha256="
    )

    if lora:
        running.run("artifact", "get", "tuned/model@latest", tmp_path / "model")
        assert (tmp_path / "model").stat().st_size < 400_000, "the base has 328 MB"
    else:
        base.config.save_pretrained("tuned")
    assert export.main(["tuned", "--model", "tuned", "--endpoints", running.endpoints()]) == 0
    tokens = tokenizer(" ".join(topics["assignment"].split())[:500], return_tensors="pt")[
        "input_ids"
    ][0]
    tokens = tokens[: len(tokens) // 16 * 16].view(
        -1, 16
    )  # the model has only seen rows of this length
    with torch.no_grad():
        before = base(tokens, labels=tokens).loss
        tuned = (
            peft.PeftModel.from_pretrained(base, "tuned")
            if lora
            else type(base).from_pretrained("tuned")
        )
        assert tuned(tokens, labels=tokens).loss < before


def test_a_cluster_stores_frozen_tensors_for_the_export_and_deletes_them_with_the_job(
    cluster, tmp_path
):
    script = tmp_path / "script" / "train.py"
    script.parent.mkdir()
    script.write_text(PARTLY_FROZEN)
    running = cluster(workers=1, slots=1)
    running.run("train", script, "--name", "head", "--rounds", 2, "--shards", 1, "--trainers", 1)
    final_sha256(running, "head", 2)
    assert export.main(["head", "--model", "whole", "--endpoints", running.endpoints()]) == 0
    found = pytest.importorskip("safetensors.torch").load_file("whole/model.safetensors")
    assert found["weight"].eq(3).all() and found["bias"].item() == pytest.approx(2.8)
    client = Client(running.endpoints().split(","))
    assert len(artifacts.names(client, "head/trainer-0/frozen/")) == 1
    # A job can't be removed before its trainer has ended.
    while (removed := running.run("job", "rm", "head", check=False)).returncode:
        assert "still stopping" in removed.stderr
        time.sleep(0.05)
    assert not artifacts.names(client, "head/trainer-0/frozen/")


def train_in_shifts(integration, mode, shifts, **options):
    """Trains 4 rounds of 3 shards. Each shift has new objects, as a new process has."""
    whole = raftgrid.init(rounds=4, num_shards=3)
    for steps in shifts:
        job = shift_of(whole, steps)
        network = Network(dropout=0.2)
        getattr(loops, integration)(job, mode, network, Points(noise=0.1), ramp=0.1, **options)
    assert ["loss" in metrics for metrics in whole._backend.metrics] == [True] * 4
    assert torch.equal(network.layers[0].weight, torch.from_numpy(final_weight(job)))
    return job.model_sha256


def final_weight(job):
    return next(
        array for name, array in job.load_final().items() if name.endswith("layers.0.weight")
    )


@pytest.mark.parametrize("integration, mode", MATRIX)
def test_the_bits_do_not_depend_on_which_process_computes_a_step(integration, mode):
    # One shift gets no step at all, and the last one comes after the job's end.
    assert train_in_shifts(integration, mode, [99]) == train_in_shifts(
        integration, mode, [1, 0, 4, 2, 99, 99]
    )


def test_the_workers_of_a_loader_do_not_change_the_bits():
    assert train_in_shifts("plain", "diloco", [99]) == train_in_shifts(
        "plain", "diloco", [5, 99], workers=2
    )


def test_slow_links_change_the_bits_in_the_same_way_in_each_process():
    slow = train_in_shifts("plain", "diloco", [99], slow_links=True)
    assert slow != train_in_shifts("plain", "diloco", [99])
    assert slow == train_in_shifts("plain", "diloco", [4, 99], slow_links=True)


@pytest.mark.parametrize("integration, mode", MATRIX)
def test_one_shard_computes_what_pytorch_alone_computes(integration, mode):
    rounds = 5
    points = data.Subset(
        Points(), range(2 * EVERY * ACCUMULATE * BATCH)
    )  # an epoch has whole rounds
    updates, options = (
        (rounds * EVERY, {"outer": raftgrid.FedAvg()}) if mode == "diloco" else (rounds, {})
    )
    job = raftgrid.init(rounds=rounds)
    network = Network()
    batches = []
    network.register_forward_pre_hook(
        lambda module, _, batch: batches.append(batch) if module.training else None,
        with_kwargs=True,
    )
    getattr(loops, integration)(job, mode, network, points, ramp=0, **options)

    expected = Network()
    losses = []
    optimizer = loops.adamw(expected)
    scheduler = loops.cosine(optimizer, updates)
    for update in range(updates):
        for batch in batches[update * ACCUMULATE :][:ACCUMULATE]:
            losses.append(expected(**batch)["loss"])
            (losses[-1] / ACCUMULATE).backward()
        optimizer.step()
        optimizer.zero_grad()
        scheduler.step()
    torch.testing.assert_close(network.state_dict(), expected.state_dict())
    reported = torch.tensor([metrics["loss"] for metrics in job._backend.metrics])
    torch.testing.assert_close(reported, torch.stack(losses).view(rounds, -1).mean(1))


def in_two_groups(parameters, **settings):
    first, *others = parameters
    return [{"params": others, **settings}, {"params": [first]}]


@pytest.mark.parametrize("has_own_rates", [False, True])
@pytest.mark.parametrize(
    "make",
    [
        lambda p: torch.optim.SGD(
            p, 0.05, momentum=0.8, nesterov=True, weight_decay=0.1, foreach=True
        ),
        lambda p: torch.optim.Adam(p, 0.05, betas=(0.7, 0.8), eps=0.01, weight_decay=0.1),
        lambda p: torch.optim.AdamW(p, 0.05, eps=0.01, weight_decay=0.5, fused=True),
        lambda p: torch.optim.AdamW(
            in_two_groups(p, weight_decay=0), 0.05, eps=0.01, weight_decay=0.5, fused=True
        ),
        lambda p: torch.optim.SGD(in_two_groups(p, lr=0.2), 0.05, momentum=0.8),
    ],
)
def test_the_job_has_the_settings_of_the_optimizer(make, has_own_rates):
    def make_scheduler(optimizer):
        if has_own_rates:
            return torch.optim.lr_scheduler.LambdaLR(optimizer, lambda update: 1 / (1 + update))
        return torch.optim.lr_scheduler.StepLR(optimizer, 2, 0.5)

    network = Network()
    expected = Network()
    # The optimizers leave out the last layer, so it must not change.
    optimizer, reference = (make(each.layers[:2].parameters()) for each in (network, expected))
    scheduler, steps = map(make_scheduler, (optimizer, reference))
    scaler = torch.amp.GradScaler("cpu")
    batches = []
    with raftgrid.DataParallel(
        network, optimizer, keep=[scheduler, scaler], job=raftgrid.init(rounds=5)
    ) as run:
        for batch in run.batches(data.DataLoader(Points(), BATCH)):
            scaler.scale(network(**batch)["loss"]).backward()
            scaler.step(optimizer)
            scaler.update()
            scheduler.step()
            batches.append(batch)
    for batch in batches:
        expected.zero_grad()
        expected(**batch)["loss"].backward()
        reference.step()
        steps.step()
    torch.testing.assert_close(network.state_dict(), expected.state_dict())


@pytest.mark.parametrize("kind", ["linear", "inverse_sqrt"])
def test_the_trainer_may_have_weight_decay_and_any_scheduler(kind):
    settings = {"lr_scheduler_type": kind, "weight_decay": 0.5, "eval_strategy": "no"}
    in_one = train_in_shifts("trainer", "gradients", [99], settings=settings)
    assert in_one == train_in_shifts("trainer", "gradients", [1, 4, 99], settings=settings)

    # With one shard, these local steps are the Trainer's own updates.
    network = Network()
    expected = Network()
    loops.trainer(raftgrid.init(rounds=EVERY), "gradients", network, Points(), 0, settings=settings)
    loops.trainer(
        raftgrid.init(rounds=1),
        "diloco",
        expected,
        Points(),
        0,
        settings=settings,
        outer=raftgrid.FedAvg(),
    )
    torch.testing.assert_close(network.state_dict(), expected.state_dict())


def test_a_model_in_bfloat16_trains_and_the_block_leaves_no_hook():
    network = Network().bfloat16()
    original = data.DataLoader.__iter__
    optimizer = loops.adamw(network)
    loader = data.DataLoader(Points(), 5, shuffle=True, collate_fn=lambda rows: rows)
    with raftgrid.DiLoCo(network, optimizer, every=1, job=raftgrid.init(rounds=5, num_shards=2)):
        for batch in loader:
            network.layers(torch.stack([point["x"] for point in batch]).bfloat16()).sum().backward()
            optimizer.step()
    assert not torch.equal(network.layers[0].weight, Network().bfloat16().layers[0].weight)
    assert data.DataLoader.__iter__ is original and len(list(loader)) == 10
    optimizer.step()


def test_diloco_without_a_model_is_the_outer_optimizer():
    outer = raftgrid.DiLoCo(0.5, momentum=0.8)
    assert isinstance(outer, raftgrid.DiLoCo) and (outer.lr, outer.momentum) == (0.5, 0.8)
    assert outer == copy.deepcopy(outer) == pickle.loads(pickle.dumps(outer))


class Loop:
    """A plain loop in pieces, for wrong uses."""

    def __init__(self):
        self.network = Network()
        self.loader = data.DataLoader(Points(), BATCH)
        self.optimizer = loops.adamw(self.network)

    def block(self, **options):
        return raftgrid.DiLoCo(self.network, self.optimizer, every=EVERY, **options)

    def train(self, batches, after=lambda: None):
        for batch in batches:
            self.network(**batch)["loss"].backward()
            self.optimizer.step()
            after()

    def lower_rate(self):
        self.optimizer.param_groups[0]["lr"] *= 0.9

    @torch.no_grad()
    def validate(self):
        self.network(**next(iter(self.loader)))


WRONG_LOOPS = {
    "after model.train": lambda loop: (loop.network.eval(), loop.train(loop.loader)),
    "doesn't know the training data": lambda loop: None,
    "has trained nothing": lambda loop: loop.train([next(iter(loop.loader))]),
    "one `with` block": lambda loop: loop.block().__enter__(),
    "second optimizer": lambda loop: loop.train(loop.loader, loops.adamw(loop.network).step),
    "parameter group": lambda loop: loop.train(
        loop.loader, lambda: loop.optimizer.add_param_group({"params": []})
    ),
}


@pytest.mark.parametrize("message", WRONG_LOOPS)
def test_a_wrong_loop_gets_an_error(message):
    loop = Loop()
    original = data.DataLoader.__iter__
    with pytest.raises(raftgrid.RaftgridError, match=message), loop.block():
        WRONG_LOOPS[message](loop)
    assert data.DataLoader.__iter__ is original


def test_a_second_block_is_refused_unless_it_has_a_new_model_and_no_cluster(monkeypatch):
    def train(loop, **options):
        with loop.block(**options):
            loop.train(loop.loader)

    def refused():
        return pytest.raises(raftgrid.RaftgridError, match="one training loop")

    monkeypatch.setattr(Run, "_blocks", type(Run._blocks)())
    first = Loop()
    job = raftgrid.init(rounds=1)
    train(first, job=job)
    with refused():
        train(first)
    with refused():
        train(Loop(), job=job)
    monkeypatch.setattr(raftgrid.Job, "is_local", False)
    train(Loop())
    with refused():
        train(Loop())


def test_the_job_starts_from_weights_that_the_script_loads_inside_the_block():
    loop = Loop()
    with loop.block(job=raftgrid.init(rounds=0)):
        torch.nn.init.constant_(loop.network.layers[0].weight, 7)
        loop.train(loop.loader)
    assert loop.network.layers[0].weight.eq(7).all()


@pytest.mark.parametrize("shifts", [[99], [1, 3, 1, 2, 99]])
@pytest.mark.parametrize(
    "block", [functools.partial(raftgrid.DiLoCo, every=2), raftgrid.DataParallel]
)
def test_each_shard_freezes_and_unfreezes_layers_at_the_same_update(block, shifts):
    whole = raftgrid.init(rounds=4, num_shards=3)
    for steps in shifts:
        loop = Loop()
        weight = loop.network.layers[0].weight.requires_grad_(False)
        norm = loop.network.layers[1]
        with block(
            loop.network, loop.optimizer, trained_later=weight, job=shift_of(whole, steps)
        ) as run:
            for batch in run.batches(loop.loader):
                assert (weight.requires_grad, norm.training) == (
                    run.global_step > 1,
                    run.global_step <= 1,
                )
                loop.train([batch])
                if run.global_step == 1:
                    weight.requires_grad_(True)
                    norm.eval()
    assert len(whole._backend.metrics) == 4


def test_other_optimizers_keep_the_bits_if_they_are_kept_or_exist_for_one_batch():
    def train(shifts):
        whole = raftgrid.init(rounds=3, num_shards=2)
        for steps in shifts:
            loop = Loop()
            job = shift_of(whole, steps)
            loop.optimizer = loops.adamw(loop.network.layers[:2])
            second = loops.adamw(loop.network.layers[2:])
            with loop.block(keep=[second], job=job):
                for batch in loop.loader:
                    loop.network(**batch)["loss"].backward()
                    torch.optim.Adam([batch["x"].requires_grad_()]).step()
                    loop.train([batch])
                    loop.network(**batch)["loss"].backward()
                    second.step()
        return job.model_sha256

    assert train([99]) == train([1, 2, 99])


def test_a_process_may_validate_a_kept_module_at_any_batch():
    loop = Loop()
    average = Network()
    with loop.block(keep=[average], job=raftgrid.init(rounds=2, num_shards=2)) as run:
        for number, batch in enumerate(loop.loader):
            loop.train([batch])
            if number == 1:
                average.eval()
    assert run.has_ended


def test_each_shard_begins_with_the_flags_of_the_round():
    loop = Loop()
    teacher = Network()
    with loop.block(keep=[teacher], job=raftgrid.init(rounds=2, num_shards=2)) as run:
        for batch in loop.loader:
            assert teacher.training == (run.global_step == 0)
            loop.train([batch], teacher.eval)


def test_torchscript_does_not_change_the_bits():
    def train(convert):
        loop = Loop()
        job = raftgrid.init(rounds=3)
        loop.network.layers = convert(loop.network.layers)
        loop.network.unused = torch.jit.freeze(torch.jit.script(torch.nn.Tanh().eval()))
        with loop.block(job=job):
            loop.train(loop.loader)
        return job.model_sha256

    assert train(torch.jit.script) == train(lambda layers: layers)


def test_a_second_optimizer_needs_its_module_and_diloco():
    def train(block, make_parameters):
        loop = Loop()
        loop.optimizer = loops.adamw(loop.network.layers[:2])
        second = torch.optim.SGD(make_parameters(loop.network))
        with block(loop.network, loop.optimizer, job=raftgrid.init(rounds=1)):
            loop.train(loop.loader, second.step)

    with pytest.raises(raftgrid.RaftgridError, match="aren't in the model"):
        train(raftgrid.DiLoCo, lambda _: Network().parameters())
    with pytest.raises(raftgrid.RaftgridError, match="takes one optimizer"):
        train(raftgrid.DataParallel, Network.parameters)


def test_a_write_after_the_update_gets_one_warning(caplog):
    loop = Loop()
    with raftgrid.DataParallel(loop.network, loop.optimizer):
        loop.train(loop.loader, lambda: loop.network.layers[0].weight.detach().clamp_(-0.1, 0.1))
    assert ["sends only gradients" in warning for warning in caplog.messages] == [True]


def test_a_scheduler_that_no_variable_has_must_be_kept():
    loop = Loop()
    advance = loops.cosine(loop.optimizer, 10).step
    with pytest.raises(raftgrid.RaftgridError, match=r"keep=\[scheduler\]"), loop.block():
        loop.train(loop.loader, advance)


def test_an_optimizer_with_parameters_outside_of_the_model_is_refused():
    network = Network()
    optimizer = torch.optim.SGD([*network.parameters(), torch.nn.Parameter(torch.zeros(1))])
    with pytest.raises(raftgrid.RaftgridError, match="aren't in the model"):
        raftgrid.DataParallel(network, optimizer)


def test_wrong_uses_of_lightning_get_an_error():
    with pytest.raises(raftgrid.RaftgridError, match="unset fast_dev_run"):
        train_in_shifts("lightning_module", "diloco", [99], settings={"fast_dev_run": True})


def test_lightning_may_not_average_the_weights_of_one_process():
    callbacks = pytest.importorskip("lightning.pytorch.callbacks")
    for callback in (callbacks.WeightAveraging(), callbacks.StochasticWeightAveraging(0.1)):
        with pytest.raises(raftgrid.RaftgridError, match="a different final model"):
            train_in_shifts("lightning_module", "diloco", [99], callbacks=[callback])
