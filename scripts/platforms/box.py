"""What the campaigns in this folder share: the packages, and a box of namespaces for their
daemons."""

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from steps import install, run

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[1]
ADDRESS = "192.0.2.1"
"""The box's address. It is no loopback address, so replicas need TLS."""
LOG_LINES_SHOWN = 12


def arguments() -> argparse.Namespace:
    """Exits without root."""
    parser = argparse.ArgumentParser()
    parser.add_argument(
        "dist", type=lambda it: Path(it).resolve(), help="folder with the results of `make package`"
    )
    parser.add_argument(
        "cache", type=lambda it: Path(it).resolve(), help="folder for what the campaign installs"
    )
    if os.geteuid() != 0:
        skip("it needs root")
    return parser.parse_args()


def skip(why: str) -> None:
    print(f"skipped: {why}")
    sys.exit(0)


def in_box(conda: list[str], campaign: Callable[[Path], None]) -> None:
    """Calls `campaign` with the image, in an empty folder of a box. PATH has the wheel and the
    conda packages."""
    args = arguments()
    if "BOX_DIR" not in os.environ:
        if not Path("/sys/fs/cgroup/unified").exists():
            skip("the box needs cgroups of version 1")
        tools = install(args.cache / campaign.__name__, conda, [])
        venv = args.cache / "venv"
        run("/usr/bin/python3", "-m", "venv", venv)
        for flags in (["--force-reinstall", "--no-deps"], []):
            run(venv / "bin/pip", "install", *flags, *args.dist.glob("*linux*.whl"))
        environ = {
            key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")
        }
        environ |= {
            "PATH": f"{venv}/bin:{os.environ['PATH']}:{tools}",
            "PYTHONPATH": str(HERE.parent),
        }
        script = [
            sys.executable,
            "-B",
            str(Path(sys.argv[0]).resolve()),
            str(args.dist),
            str(args.cache),
        ]
        os.execvpe("bash", ["bash", str(HERE / "box.sh"), *script], environ)
    os.chdir(os.environ["BOX_DIR"])
    os.environ["HOME"] = os.getcwd()
    try:
        campaign(next(args.dist.glob("*.oci.tar")))
    except BaseException:
        for log in sorted([*Path().glob("*.log"), *Path("/var/log/containers").glob("*.log")]):
            lines = log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
            print(f"--- end of {log.name}", *(line[:300] for line in lines), sep="\n", flush=True)
        raise


def start(name: str, command: str) -> subprocess.Popen[bytes]:
    """Starts a daemon, which ends with the box."""
    with open(f"{name}.log", "ab") as log:
        return subprocess.Popen(
            f"exec {command}", shell=True, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )


def shell(script: str) -> str:
    return run("bash", "-euo", "pipefail", "-c", script)


def gridctl(words: str) -> Any:
    return json.loads(shell(f"gridctl -o json {words}"))


def train(name: str, more: str) -> None:
    shell(
        f"gridctl train {HERE}/job/line.py --name {name} --shards 3 --rounds 60 "
        f"--platform portable {more}"
    )


def model_of(name: str) -> str:
    """Waits for the job. Returns the SHA-256 of its model."""
    shell(f"timeout 900 gridctl job wait {name} && gridctl job audit {name}")
    return str(gridctl(f"artifact describe {name}/model")["sha256"])
