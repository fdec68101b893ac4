"""Faults of one machine that its node must notice, report and outlast. Start with `conditions.py`."""
