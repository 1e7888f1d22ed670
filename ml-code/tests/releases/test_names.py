"""Checks that each documented name of a release still exists, or has an upgrade step in the
changelog (docs/reference/compatibility.md)."""

import re
from pathlib import Path

import pytest
from documented_names import Checkout, documented_names

LISTS = sorted(Path(__file__).parent.glob("*/names.txt"))
KINDS = "choice command flag key label metric parameter python setting variable".split()


def upgrade_steps(changelog, release):
    """Returns the names in backticks in the sections "Upgrade from RELEASE" and in the newer ones
    above it. In a table, only the first column counts, because the others have replacements."""
    found = set()
    for section in re.split(r"^## ", changelog, flags=re.M)[1:]:
        heading, *lines = section.splitlines()
        if not heading.startswith("Upgrade from "):
            continue
        steps = (line.split("|")[1] if line.startswith("|") else line for line in lines)
        found.update(" ".join(it.split()) for it in re.findall(r"`([^`]+)`", "\n".join(steps)))
        if release in heading.split():
            return found
    return set()


def unexplained(released, current, steps):
    """Returns the lines that went without a step. The step of a command or a class that went also
    covers its flags or members."""
    gone = {line: line.partition(" ")[2] for line in set(released) - current}
    named = [name for name in gone.values() if name in steps]
    return sorted(
        line
        for line, name in gone.items()
        if not any(re.match(re.escape(it) + r"($|[ .({])", name) for it in named)
    )


@pytest.fixture(scope="module")
def current():
    return documented_names(Checkout())


def test_the_first_release_has_names_of_each_kind():
    lines = (Path(__file__).parent / "e7c1de07/names.txt").read_text().splitlines()
    assert lines == sorted(set(lines))
    assert sorted({line.split()[0] for line in lines}) == KINDS


@pytest.mark.parametrize("path", LISTS, ids=lambda path: path.parent.name)
def test_no_documented_name_goes_without_an_upgrade_step(path, current):
    release = path.parent.name
    steps = upgrade_steps(Checkout().read("CHANGELOG.md"), release)
    missing = unexplained(path.read_text().splitlines(), current, steps)
    assert not missing, (
        "these names are gone from the product or from its docs. Keep them, or name each in "
        f'backticks, without its kind, below "## Upgrade from {release}" in CHANGELOG.md:\n'
        + "\n".join(missing)
    )


def test_a_name_that_goes_is_noticed(current):
    package = "ml-code/src/raftgrid"
    edits = {
        "docs/reference/gridctl.md": ("| `--wait` | `rerun` |", "| `--wait` | `retry` |"),
        "docs/reference/workerd.md": ("| `cache_size` |", "| `cache_bytes` |"),
        "docs/reference/job-files.md": ("| `norm_limit` |", "| `norm_max` |"),
        "crates/network/gossip/src/service.rs": ("gossip_refused_total", "gossip_dropped_total"),
        f"{package}/__init__.py": ('"FedAdam": "optimizer",', ""),
        f"{package}/export.py": ('"--wandb"', '"--weights"'),
        f"{package}/huggingface.py": ("split: bool = True", "splits: bool = True"),
        f"{package}/pytorch/_shard.py": ("def is_main(", "def is_first("),
    }
    checkout = Checkout()
    replaced = {path: checkout.read(path).replace(*edit) for path, edit in edits.items()}
    for path in checkout.files("crates/worker", ".rs", set()):
        replaced[path] = checkout.read(path).replace('"RAFTGRID_ATTEMPT"', '"RAFTGRID_TRY"')

    assert unexplained(current, documented_names(Checkout(replaced=replaced)), set()) == [
        "flag gridctl job rerun --wait",
        "flag python -m raftgrid.export --wandb",
        "key train.norm_limit",
        "metric raftgrid_gossip_refused_total",
        "parameter raftgrid.huggingface.attach(split)",
        "python raftgrid.FedAdam",
        "python raftgrid.Run.is_main",
        "python raftgrid.huggingface.TrainerRun.is_main",
        "python raftgrid.lightning.Rounds.is_main",
        "setting workerd cache_size",
        "variable RAFTGRID_ATTEMPT",
    ]


@pytest.mark.parametrize(
    "changelog, is_explained",
    [
        ("## Upgrade from commit b\n| `gridctl job rm` | `gridctl rm` |", True),
        ("## Upgrade from c\n* Replace `gridctl job\n  rm`.\n## Upgrade from b\n", True),
        ("## Upgrade from b\n## Upgrade from a\n| `gridctl job rm` | nothing |", False),
        ("## Upgrade from a\n| `gridctl job rm` | nothing |", False),
        ("## c\n* Use `gridctl job rm`.\n## Upgrade from b\n", False),
        ("## Upgrade from b\n| `gridctl job delete` | `gridctl job rm` |", False),
        ("## Upgrade from b\n| `gridctl job` | nothing |", False),
        ("## Upgrade from b\n| gridctl job rm | nothing |", False),
    ],
)
def test_only_a_later_step_with_the_name_explains_it(changelog, is_explained):
    gone = ["command gridctl job rm", "flag gridctl job rm --all"]
    kept = {"command gridctl job"}
    missing = unexplained([*gone, *kept], kept, upgrade_steps(changelog, "b"))
    assert missing == ([] if is_explained else gone)
