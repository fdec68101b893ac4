"""Windows' own Python under Wine."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.programs import program


@contextmanager
def windows_python(prefix: Path) -> Iterator[tuple[list[str], dict[str, str]]]:
    """Start a Windows in a directory, and yield the command and the variables for its Python. Its streams must be pipes."""
    wine, server, python = str(program("wine64")), program("wineserver64"), program("python.exe")
    variables = {
        "WINEPREFIX": str(prefix),
        "WINEDEBUG": "-all",
        "WINEPATH": ";".join(map(windows_path, (python.parent, python.parent / "Library/bin"))),
        # No downloads, and no entries in the desktop's menu. Wine 8 crashes in _wmi, which Python can do without.
        "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,_wmi.pyd=",
        "LC_ALL": "C.UTF-8",
    }
    environment = {"PATH": os.defpath, "HOME": str(prefix), **variables}
    subprocess.run([server, "--persistent"], env=environment, check=True)
    try:
        subprocess.run([wine, "winecfg", "/v", "win10"], env=environment, check=True)
        yield [wine, str(python)], variables
    finally:
        subprocess.run([server, "--kill"], env=environment, check=False)


def windows_path(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")
