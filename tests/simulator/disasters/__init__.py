"""The bad days of two or three clusters and their bucket, built on `clusters/`.

Start at `play.py`. To extend it, add a function to the table in `steps.py`; it combines `disturbances.py` and `commands.py`.
`ownership.py`, `offers.py` and `writes.py` judge, and see only the API, the bucket and the external system.

Most clusters have one node, and consensus has coarse ticks. No seed has wrong clocks or mixed versions. Of two forced
promotions that know nothing of each other, either may win.
"""
