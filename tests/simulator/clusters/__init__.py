"""A primary and a secondary cluster of production nodes, which share an archive in memory.

Start at `play.py`. To extend it, add a function to one of the tables: `disturbances.py` has what goes wrong, `commands.py`
what the operator does, `clients.py` the load, and `checkers.py` what must hold. `ledger.py` knows what was promised.

No seed sets most clocks of a cluster ahead, loses objects, or forces a promotion. If a leader lacks a record while no other
member responds, its archive may lack that record, too, until a member is back. A promotion in that time fails no seed.
"""
