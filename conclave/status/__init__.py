"""What is wrong with a cluster, for `sys/cluster-status`, `status -cluster` and the Cluster page.

Pure, and without libraries, because conclave.pyz has it.
Start with `judging.py`: it turns `facts.py` into `problems.py`, by the table in `cluster/checks.py`.
"""
