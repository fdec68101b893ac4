"""A primary and a secondary cluster of production nodes, which share an archive in memory.

Start at `play.py`. To extend it, add a function to one of the tables: `disturbances.py` has what goes wrong, `commands.py`
what the operator does, `clients.py` the load, and `checkers.py` what must hold. `ledger.py` knows what was promised.
"""
