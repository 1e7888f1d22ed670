"""A program with a checkpoint folder. Each save has the numbers of all steps so far."""

import sys
from pathlib import Path

from stumble import stumble

loaded = [Path(word) for word in sys.argv[1:] if word != "--stumble"]
steps = (loaded[0] / "steps").read_text().split() if loaded else []
print("loaded", *steps, flush=True)
for step in range(len(steps), 4):
    stumble(step == 2)
    steps.append(str(step))
    folder = Path(f"out/step-{step}")
    folder.mkdir(parents=True)
    (folder / "steps").write_text(" ".join(steps))
    (folder / "done").touch()
