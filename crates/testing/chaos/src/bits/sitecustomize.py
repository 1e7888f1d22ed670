"""Lets raftgrid-chaos (crates/testing/chaos/src/bits) kill a task's process at a named point.

Python imports this module before the job's script. When a process reaches a point for which the
harness has created a file in the directory `orders`, the process kills itself. The script, its
bundle and the package raftgrid stay unchanged.
"""

import os
import signal
import sys
import time

HERE = os.path.dirname(os.path.abspath(__file__))


def reach(point: str, pause_s: float = 0.0) -> None:
    """Kills this process if there is an order for `point` and no other process takes it first."""
    try:
        # If several processes try this, only one succeeds.
        os.rename(
            os.path.join(HERE, "orders", point),
            os.path.join(HERE, "taken", f"{point}.{os.getpid()}"),
        )
    except OSError:
        return
    time.sleep(pause_s)
    os.kill(os.getpid(), signal.SIGKILL)


def install() -> None:
    from raftgrid._trainer.assignment import Assignment
    from raftgrid._trainer.workerd_backend import WorkerdBackend
    from raftgrid.step import Step

    load = Step.load
    push = Assignment.push
    keep_state = WorkerdBackend.keep_state

    def load_then(self, *args, **kwargs):
        loaded = load(self, *args, **kwargs)
        reach("python.loaded")
        if self.is_replay:
            reach("python.replaying")
        return loaded

    def keep_state_later(self, *args, **kwargs):
        # The pause lets the round commit, so that the next trainer must replay it.
        reach("python.before-keep", pause_s=1.0)
        keep_state(self, *args, **kwargs)

    def push_between(self, *args, **kwargs):
        reach("python.before-push")
        pushed = push(self, *args, **kwargs)
        reach("python.pushed")
        return pushed

    Step.load = load_then
    Assignment.push = push_between
    WorkerdBackend.keep_state = keep_state_later


def install_for_uploads() -> None:
    """A gradient reaches the worker as a stream, or in shared memory."""
    from raftgrid._trainer.workerd_backend import WorkerdBackend

    send_up = WorkerdBackend.push

    def until_the_end(chunks):
        for chunk in chunks:
            yield chunk
            # A part of the gradient is being sent, but not the end of the stream.
            reach("python.uploading", pause_s=0.02)

    def until_the_answer(call):
        def send(chunk, **named):
            answer = call.future(chunk, **named)
            # The worker may be reading the shared memory of this process.
            reach("python.uploading", pause_s=0.001)
            return answer.result()

        return send

    def send_slowly(self, *args, **kwargs):
        if not getattr(self, "sends_slowly", False):
            send = self._ml.SendGradients
            self._ml.SendGradients = lambda chunks, **named: send(until_the_end(chunks), **named)
            self._send_one_chunk = until_the_answer(self._send_one_chunk)
            self.sends_slowly = True
        return send_up(self, *args, **kwargs)

    WorkerdBackend.push = send_slowly


def install_for_loops() -> None:
    """A loop with `raftgrid.Run` has no `Step`. With a delay, another thread pushes."""
    from raftgrid._trainer.workerd_backend import WorkerdBackend

    get_model = WorkerdBackend.get_model
    push = WorkerdBackend.push

    def reach_in_loop(point):
        if "raftgrid.pytorch._run" in sys.modules:
            reach(point)

    def load_then(self, *args, **kwargs):
        loaded = get_model(self, *args, **kwargs)
        reach_in_loop("python.loaded")
        return loaded

    def push_between(self, *args, **kwargs):
        reach_in_loop("python.before-push")
        pushed = push(self, *args, **kwargs)
        reach_in_loop("python.pushed")
        return pushed

    WorkerdBackend.get_model = load_then
    WorkerdBackend.push = push_between


# A worker also starts Python to check the interpreter. Those processes don't train.
if "RAFTGRID_TASK_API" in os.environ:
    install()
    install_for_uploads()
    install_for_loops()
