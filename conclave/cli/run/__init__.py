"""The parts of `conclave run` (`docs/guides/clients/run.md`).

`sources.py` reads the secrets, and `variables.py` turns them into an environment. Usually the program then replaces
this process (`program.py`). For a lease, -watch or -mask, `supervisor.py` stays beside it: `upkeep.py` renews and reads
again, and `outputs.py` passes the output through `masking.py`.
"""
