"""Whole vaults whose standbys and workers prepare writes, in bursts.

`contests` has the clients and their rules, `standbys` the world and its faults, `workers` the same world with workers, and
`mutations` the planted faults that the seeds must detect.
"""
