"""Whole nodes on an external store, in the world of `tests/simulator/nodes`. Start with `play.py`.

Real: `cluster/external` without the drivers. Simulated: the store, the network, clocks, clients and the state machine.
"""
