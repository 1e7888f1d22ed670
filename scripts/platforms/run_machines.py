"""Follows two pages of the docs on clean Debian systems: a second machine, and three clouds."""

import json
import re
import statistics
import tempfile
import time
from pathlib import Path

from box import CHECKOUT, arguments
from debian import Machine, Network, bootstrap, join_line, make_index
from steps import check, wait_for

ONE_WAY_S = 0.02
"""The delay of each region's link. A round trip between two regions passes four times."""
ROUNDS = 300
WRITES = 30


def blocks(page: str, language: str) -> list[str]:
    text = (CHECKOUT / "docs" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def commands(page: str) -> list[str]:
    return "".join(blocks(page, "console")).replace("\\\n", "").splitlines()


def write_job(machine: Machine) -> None:
    [script] = blocks("tutorial/train-your-own-model.md", "python")
    machine.write("my-model/train.py", script)


def with_line(command: str, printed: str) -> str:
    """Completes `gridctl join …` of a page with the line that another command has printed."""
    return re.sub(r"gridctl join \S+ \S*…", lambda _: join_line(printed), command)


class Training:
    """A job that runs until the test stops it, as one machine sees it."""

    def __init__(self, machine: Machine, name: str, trainers: int) -> None:
        self.machine = machine
        self.name = name
        flags = f"--shards 4 --trainers {trainers} --rounds 1000000"
        machine.run(f"gridctl train my-model/train.py --name {name} {flags}")

    def describe(self) -> dict:
        return self.machine.gridctl(f"status {self.name}")

    def continues(self, when: str) -> None:
        before = wait_for("the cluster answers", self.describe)["rounds_committed"]
        wait_for(
            f"the training continues {when}",
            lambda: self.describe()["rounds_committed"] > before + 5,
        )

    def stop_and_audit(self) -> None:
        self.machine.run(f"gridctl job stop {self.name}; gridctl job wait {self.name}")
        audit = self.machine.gridctl(f"job audit {self.name}")
        check((audit["lost"], audit["duplicated"]) == (0, 0), "nothing is lost or counted twice")


def second_machine(first: Machine, second: Machine) -> None:
    up, join, status, requirements, train, audit = commands("tutorial/add-a-second-machine.md")
    began = time.monotonic()
    first.install_wheel()
    second.install_debian_packages()
    join = with_line(join, first.run(up))
    second.run(join)
    check("2 of 2 healthy" in first.run(status), "three commands make a cluster of two machines")
    print(f"from the installation to the cluster: {time.monotonic() - began:.0f} s")
    versions = {machine.run("python3 --version") for machine in (first, second)}
    check(len(versions) == 2, "the machines have different versions of Python")
    check("three replicas avoid this" in first.run("gridctl cluster doctor"), "the doctor warns")
    write_job(first)
    first.run(requirements)
    first.run(train)
    print(f"from the installation to the model: {time.monotonic() - began:.0f} s")
    check(f"{4 * ROUNDS}" in first.run(audit), "the audit has all gradients")
    contributions = first.run(f"{audit} --contributions")
    check(first.name in contributions and second.name in contributions, "both machines compute")

    training = Training(first, "crashes", trainers=2)
    training.continues("on both machines")
    second.crash()
    training.continues("without the second machine")
    second.run(f"rm -r .local/share/raftgrid; {join}")
    check("2 of 2 healthy" in first.run(status), "the line works again after the loss of a disk")
    check(len(first.gridctl("member ls")) == 2, "the new replica has replaced the lost one")
    first.crash()
    first.run("gridctl up")
    training.continues("when the first machine is back")
    training.stop_and_audit()


def three_replicas(first: Machine, second: Machine, third: Machine) -> None:
    third.install_wheel()
    third.run(first.run("gridctl member invite"))
    training = Training(first, "replicated", trainers=3)
    for lost, observer in (first, third), (second, third), (third, second):
        lost.crash()
        training.machine = observer
        training.continues(f"without {lost.name}")
        lost.run("gridctl up")
    training.stop_and_audit()


def three_clouds(regions: list[Machine]) -> None:
    up, *joins, doctor, train = commands("how-to/deploy-across-clouds.md")

    def localized(command: str, machine: Machine) -> str:
        # These systems run no systemd. run_systemd.py tests the service.
        return re.sub(r"--address \S+", f"--address {machine.address}", command).replace(
            "--service", ""
        )

    first, *others = regions
    for machine in regions:
        machine.install_wheel()
    first.run(localized(up, first))
    for machine, invite, join in zip(others, joins[::2], joins[1::2], strict=True):
        machine.run(localized(with_line(join, first.run(invite)), machine))
    check("1 of the 3 replicas may be away" in first.run(doctor), "three regions form a cluster")
    write_job(first)
    first.write("my-model/requirements.txt", "scikit-learn")
    first.run(train)
    measure_regions(regions)


def measure_regions(regions: list[Machine]) -> None:
    leader_id = regions[0].gridctl("cluster leader")["node_id"]
    leader = regions[leader_id - 1]
    # The machine that joined last knows all replicas.
    observer = regions[1] if leader is regions[2] else regions[2]
    for machine, where in (leader, "the leader's"), (observer, "another"):
        machine.write("time_writes.py", Path(__file__).with_name("time_writes.py").read_text())
        seconds = statistics.median(write["seconds"] for write in time_writes(machine, WRITES))
        print(f"a write from {where} region: {1000 * seconds:.0f} ms")
    training = Training(regions[0], "regions", trainers=3)
    training.machine = observer
    training.continues("in three regions")
    print(f"a round in three regions: {round_ms(training):.0f} ms")
    leader.vanish()
    lost_at = time.monotonic()
    [write] = time_writes(observer, 1)
    print(f"from the loss of the leader's region to a write: {write['ended'] - lost_at:.1f} s")
    training.continues("without the leader's region")
    print(f"from that loss to five more rounds: {time.monotonic() - lost_at:.0f} s")
    print(f"a round in two regions: {round_ms(training):.0f} ms")
    training.stop_and_audit()


def time_writes(machine: Machine, count: int) -> list[dict]:
    return list(map(json.loads, machine.run(f"python time_writes.py {count}").splitlines()))


def round_ms(training: Training) -> float:
    """Returns the median of the next 20 rounds."""
    # `job watch` begins with the first round.
    last = training.describe()["rounds_committed"] + 20
    watch = f"gridctl -o json job watch {training.name} 2>/dev/null | head -n {last}"
    rounds = map(json.loads, training.machine.run(watch).splitlines()[-20:])
    return statistics.median(round["ms"] for round in rounds)


def main() -> None:
    dist = arguments().dist
    with tempfile.TemporaryDirectory(prefix="raftgrid-machines-") as name:
        folder = Path(name)
        old = folder / "bookworm"
        new = folder / "trixie"
        make_index(folder / "index", dist)
        for system in old, new:
            bootstrap(system, system.name, dist, folder / "index")
        with Network(folder / "logs") as network:
            first = Machine(network, "first", new)
            second = Machine(network, "second", old)
            second_machine(first, second)
            three_replicas(first, second, Machine(network, "third", old))
        with Network(folder / "logs") as network:
            three_clouds([Machine(network, it, old, ONE_WAY_S) for it in ("aws", "gcp", "azure")])


if __name__ == "__main__":
    main()
