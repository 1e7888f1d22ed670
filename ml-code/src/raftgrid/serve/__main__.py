"""Starts `python -m raftgrid.serve`."""

import os
import sys

from . import main

sys.path.insert(0, os.getcwd())
sys.exit(main())
