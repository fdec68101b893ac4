"""`python -m bench.observing`: the cost of events, read times and the audit chain. Start with `__main__.py`."""
