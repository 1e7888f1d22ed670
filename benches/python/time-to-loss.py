"""Measures the time until 4 trainers reach a held-out loss: with DDP under torchrun, with torchft's
DiLoCo, and with raftgrid. It needs root.

The model has a million parameters, and a step takes 0.2 s. So links of 50 and 5 Mbit/s stand for
those of 10 and 1 Gbit/s between machines with 8 GPUs. Runs without sleep first find the fewest
steps of each system. The time begins when all trainers have started. With kills, two machines are
lost, and a new one replaces each after 10 s. torchft and an elastic job leave out the rows of
a lost machine. If they then miss the goal, the next row has one more round.
"""

import argparse
import json
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from network import Network
from time_to_loss_systems import Ddp, Raftgrid, Torchft
from time_to_loss_trainers import toy

LOGS = Path(__file__).resolve().parents[2] / "target" / "bench-time-to-loss"
PARAMETERS = 1_000_000
STEP_S = 0.2
KILLS_AT_S = (12, 44)
AWAY_S = 10
STEPS_MAX = 2_000
SAMPLED_STEPS = 10
EXTRA_ROUNDS_MAX = 3
TIMEOUT_S = 600
POLL_S = 0.1


class Method(NamedTuple):
    """All that decides how many steps a training needs."""

    system: str
    momentum: float = 0.0
    delay: int = 0
    bits: int = 32
    elastic: bool = False

    @property
    def name(self):
        return "elastic" if self.elastic else self.system


class Scenario(NamedTuple):
    rate: str = ""
    """Of each link. Empty: no limit."""
    has_kills: bool = False
    methods: tuple = ()


class Result(NamedTuple):
    seconds: float
    loss: float
    sha256: str


DDP = Method("ddp", bits=16)
WITHOUT_DELAY = (
    DDP,
    Method("torchft", 0.5),
    Method("raftgrid", 0.5),
    Method("raftgrid", 0.5, elastic=True),
)
WITH_DELAY = (DDP, *(method._replace(delay=10) for method in WITHOUT_DELAY[1:]))
FOR_SLOW_LINKS = (DDP, Method("torchft", 0.5, delay=39), Method("raftgrid", 0.5, delay=20, bits=4))
SCENARIOS = {
    "unlimited-kills": Scenario("", True, WITHOUT_DELAY),
    "50-calm": Scenario("50mbit", False, WITH_DELAY),
    "50-kills": Scenario("50mbit", True, WITH_DELAY),
    "50-default": Scenario("50mbit", False, (Method("raftgrid"),)),
    "5-calm": Scenario("5mbit", False, FOR_SLOW_LINKS),
}
SYSTEMS = ["ddp", "torchft", "raftgrid", "elastic"]
LIKELY_STEPS = {"ddp": 280, "torchft": 440, "raftgrid": 400}
"""The search begins here."""


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--bin", required=True, help="folder with the programs")
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=SCENARIOS)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--goal", type=float, default=2.041, help="held-out loss")
    parser.add_argument("--steps", type=int, help=f"skips the search; a multiple of {toy.EVERY}")
    return parser.parse_args()


def wait_for(paths, network):
    deadline_s = time.monotonic() + TIMEOUT_S
    while not all(path.exists() for path in paths):
        network.check_processes()
        if time.monotonic() > deadline_s:
            sys.exit(f"the training is stuck; see the logs in {LOGS}")
        time.sleep(POLL_S)


def kill_machines(network, system):
    began_s = time.monotonic()
    for at_s, machine in zip(KILLS_AT_S, reversed(system.machines)):
        time.sleep(began_s + at_s - time.monotonic())
        network.kill(machine)
        time.sleep(AWAY_S)
        system.replace(machine)


class Benchmark:
    def __init__(self, args, pretrained):
        self._args = args
        self._pretrained = pretrained
        self._losses = {}

    def rows(self, scenario, method):
        """Yields the cells for steps, seconds, loss and hash, until a run reaches the goal."""
        # Without faults, an elastic job has the same model.
        fewest = self._args.steps or self._fewest_steps(method._replace(elastic=False))
        takes_too_long = method == DDP and scenario == SCENARIOS["5-calm"]
        if takes_too_long:
            step_s = self._train(method, SAMPLED_STEPS, scenario).seconds / SAMPLED_STEPS
            yield [fewest, f"{fewest * step_s:.0f}, from {SAMPLED_STEPS} steps", "", ""]
            return
        for extra_rounds in range(EXTRA_ROUNDS_MAX + 1):
            steps = fewest + extra_rounds * toy.EVERY
            result = self._train(method, steps, scenario)
            has_missed = result.loss > self._args.goal
            loss = f"{result.loss:.4f}" + (", missed" if has_missed else "")
            yield [steps, f"{result.seconds:.1f}", loss, result.sha256[:12]]
            if self._args.steps or not has_missed:
                return

    def _fewest_steps(self, method):
        steps = LIKELY_STEPS[method.system]
        while not self._reaches_goal(method, steps):
            steps += toy.EVERY
            if steps > STEPS_MAX:
                sys.exit(f"{method} doesn't reach the goal in {STEPS_MAX} steps; raise --goal")
        while steps > toy.EVERY and self._reaches_goal(method, steps - toy.EVERY):
            steps -= toy.EVERY
        return steps

    def _reaches_goal(self, method, steps):
        if (method, steps) not in self._losses:
            loss = self._train(method, steps, Scenario(), parameters=0, step_s=0).loss
            print(f"  {method}, {steps} steps: {loss:.4f}", file=sys.stderr)
            self._losses[method, steps] = loss
        return self._losses[method, steps] <= self._args.goal

    def _train(self, method, steps, scenario, parameters=PARAMETERS, step_s=STEP_S):
        settings = method._asdict() | {"steps": steps, "parameters": parameters, "step_s": step_s}
        with tempfile.TemporaryDirectory() as folder, Network(LOGS / method.system) as network:
            settings |= {"folder": folder, "pretrained": self._pretrained}
            system = self._start(method, network, json.dumps(settings), folder)
            if scenario.rate:
                network.limit(network.addresses, scenario.rate)
            wait_for([Path(folder, f"began-{shard}") for shard in range(toy.SHARDS)], network)
            if scenario.has_kills:
                kill_machines(network, system)
            result = Path(folder, "result")
            wait_for([result], network)
            return Result(**json.loads(result.read_text()))

    def _start(self, method, network, settings, folder):
        if method.system == "raftgrid":
            return Raftgrid(network, settings, self._args.bin, folder, method.elastic)
        return Ddp(network, settings) if method.system == "ddp" else Torchft(network, settings)


def print_row(cells):
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def main():
    args = parse_arguments()
    with tempfile.NamedTemporaryFile() as pretrained:
        toy.pretrain(pretrained.name)
        benchmark = Benchmark(args, pretrained.name)
        print_row(["scenario", *Method._fields, "steps", "seconds", "held-out loss", "SHA-256"])
        for name in args.scenarios:
            scenario = SCENARIOS[name]
            for method in [each for each in scenario.methods if each.name in args.systems]:
                for cells in benchmark.rows(scenario, method):
                    print_row([name, *method, *cells])


if __name__ == "__main__":
    main()
