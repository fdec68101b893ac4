"""Faults of one machine that its node must notice, report and outlast. Start with `conditions.py`.

The product's checks run at their default intervals, and times are not judged.
"""
