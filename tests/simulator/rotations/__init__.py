"""One cluster of production nodes replaces all its keys, with faults aimed at each step.

Start at `play.py`. `steps.py` and `faults.py` have the two tables, `commands.py` what the operator does, `clients.py` the
load, and `checkers.py` what must hold.

The steps are smaller than in production. No seed has a secondary, an archive or workers.
"""
