"""Runs a function that works in stages."""


def result_of(stages):
    """Return the value that a generator returns."""
    try:
        while True:
            next(stages)
    except StopIteration as end:
        return end.value
