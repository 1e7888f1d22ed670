"""Lets the first attempt of a script fail, so that its job pauses."""

import os
import sys
import time


def stumble(is_due):
    if is_due and "--stumble" in sys.argv and os.environ["RAFTGRID_ATTEMPT"] == "1":
        # The workers store the newest states in this time.
        time.sleep(3)
        os._exit(1)
