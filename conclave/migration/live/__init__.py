"""`operator import -from`: copies from a running server what its API returns.

Start with `run.py`. `objects.py` copies one object, `kinds.py` derives the kinds of objects from the engines' declarations.
`inventory.py` names everything else that the source has.
There is no state file: each run compares both servers, creates what is missing, and leaves everything else alone.
"""
