"""All that differs between operating systems when `run` and `kv edit` start a program.

`native` is `unix.py` or `windows.py`, which have the same public names; `unix.py` documents them. It uses `family.py` to find
descendants, and `witness.py` to pass each signal on once.
"""

import sys

if sys.platform == "win32":
    from conclave.cli.run.platforms import windows as native
else:
    from conclave.cli.run.platforms import unix as native

__all__ = ["native"]
