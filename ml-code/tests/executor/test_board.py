"""The board, compared with a model that keeps a state for each call."""

import random

import pytest

from raftgrid.executor._board import Board


@pytest.mark.parametrize("seed", range(50))
def test_each_call_waits_or_has_one_runner_or_is_over(seed):
    rng, board = random.Random(seed), Board()
    states, batch_of, batch_ends = [], {}, {}
    for _ in range(300):
        task, action = rng.choice("abc"), rng.random()
        if action < 0.2:
            start, end = len(states), len(states) + rng.randint(1, 9)
            for _ in range(rng.randint(1, 2)):
                board.append(start, end)
            states += ["waiting"] * (end - start)
            batch_of.update(dict.fromkeys(range(start, end), start))
            batch_ends[start] = end
        elif action < 0.3:
            numbers = {number for number in range(len(states)) if rng.random() < 0.2}
            expected = sorted(number for number in numbers if states[number] == "waiting")
            assert board.withdraw(numbers, batch_of) == expected
            states = ["over" if number in expected else state for number, state in enumerate(states)]
        elif task in board.claims:
            start, end, _ = board.claims[task].span
            first_open, keep = rng.randint(start, end), rng.randint(0, 1)
            board.release(task, first_open, keep)
            for number in range(start, end):
                states[number] = "over" if number < first_open else task if number < first_open + keep else "waiting"
        elif board.waiting:
            board.claim(task, 1, rng.randint(1, 12), batch_ends[board.first_batch()])
            start, end, batch = board.claims[task].span
            assert start == states.index("waiting") and {batch_of[it] for it in range(start, end)} == {batch}
            states[start:end] = [task] * (end - start)
        board = Board.decode(board.encode())
        found = ["over"] * board.submitted
        for owner, span in [("waiting", it) for it in board.waiting] + [(k, v.span) for k, v in board.claims.items()]:
            assert span.batch == batch_of[span.start] and set(found[span.start : span.end]) == {"over"}
            found[span.start : span.end] = [owner] * (span.end - span.start)
        assert found == states
