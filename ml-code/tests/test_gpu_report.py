"""The verdicts and the text of `python -m raftgrid.gpu_report`. They need no PyTorch."""

import contextlib
import sys
from types import SimpleNamespace
from unittest import mock

import pytest

from raftgrid.gpu_report import _cluster, _machine, _parts, _report, _verdict
from raftgrid.gpu_report.__main__ import main
from raftgrid.gpu_report._verdict import Kill, Outcome, Result

CALM = Outcome("a" * 64, {"reproducible": "yes"}, {"setup": "cuda"})
HIT = Kill("round 3", hit_trainer=True, changed_leader=True)
UUID = "5f3c1a2b-9d4e-4c6f-8a7b-0123456789ab"
MACHINE = _machine.Machine([f"GPU-{UUID}"], {"GPU": "1 x A100"}, 100)


@pytest.mark.parametrize(
    ("killed", "kill", "fault"),
    [
        (CALM, HIT, ""),
        (CALM._replace(sha256="a" * 63 + "b"), HIT, "models differ"),
        (CALM, HIT._replace(hit_trainer=False), "missed: no trainer"),
        (CALM, HIT._replace(progress=""), "missed: the job had stored no progress"),
        (CALM, HIT._replace(changed_leader=False), "missed: no other replica"),
        (CALM._replace(final={"setup": "", "resumed_at": 0}), HIT, "from zero"),
        (CALM._replace(audit={"reproducible": "no"}), HIT, "isn't reproducible"),
    ],
)
def test_a_part_passes_only_with_equal_bits_after_a_kill_that_hit(killed, kill, fault):
    text = _report.render(MACHINE, {"part": _verdict.of_kill(CALM, killed, kill)})
    assert ("| **FAILED** |" if fault else "| passed |") in text
    assert fault in text and "REHEARSAL" not in text


@pytest.mark.parametrize(
    ("line", "private"),
    [
        ("user Alice may not", "Alice"),
        ("rig7:41:41 [0] NCCL WARN", "rig7"),
        ("no route to rig7.lab.example", "example"),
        ('File "/data/project/env/torch/cuda.py", line 3', "project"),
        ("failed to open /mnt/project/x", "project"),
        ("connect to [10.1.2.3]:80 or 10.1.2.3.", "10.1"),
        ("connect to [fe80::1c2:3ff%eth0]:80", "1c2"),
        ("connect to 2001:db8:0:1:2:3:4:5", "db8"),
        ("proxy http://me:pw@gate.example/", "gate"),
        (f"GPU-{UUID} is busy", "5f3c"),
        ("board 1324021098765 is lost", "1324"),
        ("authorization: Bearer abc.def", "abc"),
        ("refused hf_Zx81kQpLmN0aBcDeFgHiJk", "Zx81"),
        ("with SOME_KEY='two words'", "words"),
        ("the value is open sesame", "sesame"),
    ],
)
def test_a_report_has_no_private_data(monkeypatch, line, private):
    monkeypatch.setattr("getpass.getuser", lambda: "alice")
    monkeypatch.setattr("socket.gethostname", lambda: "rig7.lab.example")
    monkeypatch.setenv("PHRASE", "open sesame")
    cause = "RuntimeError: CUDA error: out of memory in c10::cuda::check"
    text = _report.render(MACHINE, {"part": Result("", f"{cause}\n{line}")})
    assert private not in text and UUID not in text and cause in text


def test_a_failure_does_not_stop_the_other_parts_but_an_interrupt_does(monkeypatch, tmp_path):
    effects = [Result("fine"), OSError("disk full"), Result("fine"), KeyboardInterrupt, Result("")]
    parts = {f"part {at}": mock.Mock(side_effect=[effect]) for at, effect in enumerate(effects)}
    monkeypatch.setattr(_parts, "PARTS", parts)
    monkeypatch.setattr(_cluster, "started", contextlib.nullcontext)
    monkeypatch.setattr(_machine, "find", lambda *_: MACHINE)
    assert main(["--output", str(tmp_path / "report")]) == 1
    text = (tmp_path / "report").read_text()
    assert "2 of 5 parts passed" in text and "OSError: disk full" in text


@pytest.mark.parametrize(("names", "count"), [("", 0), ("A", 1), ("AB", 1), ("ABAA", 2)])
def test_it_takes_up_to_two_equal_gpus_and_refuses_none(monkeypatch, capsys, names, count):
    torch = mock.MagicMock(__version__="2.6")
    torch.cuda.is_available.return_value = bool(names)
    torch.cuda.device_count.return_value = len(names)
    torch.cuda.get_device_properties = lambda at: SimpleNamespace(
        name=names[at], uuid=f"id{at}", total_memory=2**34, major=8, minor=0
    )
    monkeypatch.setitem(sys.modules, "torch", torch)
    monkeypatch.setattr(_machine._gridctl, "program", lambda: "gridctl")
    monkeypatch.setattr(_machine, "_ask", lambda *_: "unknown")
    if count:
        assert _machine.find(False, "", None).gpus == ["GPU-id0", "GPU-id2"][:count]
    else:
        assert main([]) == 2 and "--rehearse" in capsys.readouterr().err
