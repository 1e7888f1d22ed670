"""Makes a computation last as long as it would on a GPU, and leaves the processors to others."""

import contextlib
import json
import os
import sys
import time

SETTINGS = json.loads(sys.argv[1])
SLOWDOWN = SETTINGS["slowdowns"].get(os.environ["RAFTGRID_NODE"], 1.0)


@contextlib.contextmanager
def lasting(seconds):
    end_s = time.monotonic() + seconds * SLOWDOWN
    yield
    time.sleep(max(0.0, end_s - time.monotonic()))
