"""The parts of `conclave run` (`docs/guides/clients/run.md`).

`sources.py` reads the secrets, and `variables.py` turns them into an environment. Usually the program then replaces this process.
For a lease, -watch or -mask, `supervisor.py` stays: it runs the `program.py`, the `upkeep.py` of the secrets, and their `masking.py`.
"""
