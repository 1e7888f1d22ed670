"""The pauses between the retries of a call."""


def backoff_s(failures: int, first_s: float, longest_s: float) -> float:
    """Returns `first_s`, doubled for each earlier failure, but at most `longest_s`."""
    return min(first_s * 2 ** min(failures, 32), longest_s)
