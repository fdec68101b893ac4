"""The bad days of two or three clusters and their bucket, built on `clusters/`.

Start at `play.py`. To extend it, add a function to the table in `steps.py`; it combines `disturbances.py` and `commands.py`.
`ownership.py`, `offers.py` and `writes.py` judge, and see only the API, the bucket and the external system.
"""
