"""The work queue, compared with a model that keeps a state for each call."""

import random

import pytest

from raftgrid.executor._work_queue import WorkQueue


@pytest.mark.parametrize("seed", range(50))
def test_each_call_waits_or_has_one_runner_or_is_over(seed):
    rng = random.Random(seed)
    work_queue = WorkQueue()
    states = []
    batch_of = {}
    batch_ends = {}
    for _ in range(300):
        task = rng.choice("abc")
        action = rng.random()
        if action < 0.2:
            start = len(states)
            end = len(states) + rng.randint(1, 9)
            for _ in range(rng.randint(1, 2)):
                work_queue.append(start, end)
            states += ["waiting"] * (end - start)
            batch_of.update(dict.fromkeys(range(start, end), start))
            batch_ends[start] = end
        elif action < 0.3:
            numbers = {number for number in range(len(states)) if rng.random() < 0.2}
            expected = sorted(number for number in numbers if states[number] == "waiting")
            assert work_queue.withdraw(numbers, batch_of) == expected
            states = [
                "over" if number in expected else state for number, state in enumerate(states)
            ]
        elif task in work_queue.claims:
            start, end, _ = work_queue.claims[task].span
            first_open = rng.randint(start, end)
            keep = rng.randint(0, 1)
            work_queue.release(task, first_open, keep)
            for number in range(start, end):
                states[number] = (
                    "over"
                    if number < first_open
                    else task
                    if number < first_open + keep
                    else "waiting"
                )
        elif work_queue.waiting:
            work_queue.claim(task, 1, rng.randint(1, 12), batch_ends[work_queue.first_batch()])
            start, end, batch = work_queue.claims[task].span
            assert start == states.index("waiting") and {
                batch_of[it] for it in range(start, end)
            } == {batch}
            states[start:end] = [task] * (end - start)
        work_queue = WorkQueue.decode(work_queue.encode())
        found = ["over"] * work_queue.submitted
        for owner, span in [("waiting", it) for it in work_queue.waiting] + [
            (k, v.span) for k, v in work_queue.claims.items()
        ]:
            assert span.batch == batch_of[span.start] and set(found[span.start : span.end]) == {
                "over"
            }
            found[span.start : span.end] = [owner] * (span.end - span.start)
        assert found == states
        middle = len(states) // 2
        ended = [number for numbers in work_queue.ended_ranges(middle) for number in numbers]
        assert ended == [it for it in range(middle, len(states)) if states[it] == "over"]
