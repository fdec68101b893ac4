"""The report of a step back: a restore, a failback or a promotion.

Start at `survey.py`, which compares two states. `differences.py` finds their differing records, and `report.py` has the
response. A promotion has only one state, so `risks.py` names what it may have lost.
"""
