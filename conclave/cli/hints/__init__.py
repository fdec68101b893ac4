"""What the command line finds out for its user, without being asked. Start with `probes.py`, which asks the server.

`advice.py` follows an error, `absence.py` a change that matched nothing, and `completing.py` a Tab.
"""
