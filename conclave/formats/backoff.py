"""Exponential back-off with jitter. Each caller decides what to repeat, and how often."""

import random


def backoff_seconds(
    failures: int, first_seconds: float = 0.25, longest_seconds: float = 60.0, *, jitter: float | None = None
) -> float:
    """Return the pause after one or more failures in a row. It doubles each time, and never exceeds the longest.

    `jitter`, from 0 to 1, takes up to a quarter off. It is random by default, so simulated code must pass it.
    """
    share = 1 - (random.random() if jitter is None else jitter) / 4
    doublings = min(failures - 1, 32)  # Without a limit, the power would overflow after very many failures.
    return min(first_seconds * 2.0**doublings, longest_seconds) * share
