"""The work of `operator replication`. Start at `procedures.py`; `cluster.py` has the requests."""
