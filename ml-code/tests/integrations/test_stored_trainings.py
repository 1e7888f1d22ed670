"""The PyTorch trainings that a release has paused continue with today's programs."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from stored_lab import continue_training

pytestmark = pytest.mark.processes


def test_the_paused_trainings_of_a_release_end_with_the_bits_of_its_finished_ones(stored_lab):
    release, machines = stored_lab
    interfaces = ["loop", "hugging_face", "lit"]
    with ThreadPoolExecutor(len(interfaces)) as pool:
        list(pool.map(lambda name: continue_training(release, machines[0], name), interfaces))
