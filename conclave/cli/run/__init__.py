"""The parts of `conclave run` (`docs/reference/run.md`).

`selections.py` parses each -path, `sources.py` reads the secrets, and `variables.py` and `templates.py` turn them into an
environment. Usually the program then replaces this process (`platforms/`). For a lease, -watch or -mask, `supervisor.py`
stays beside it: `upkeep.py` renews and reads again, and `outputs.py` passes the output through `masking.py`.
"""
