"""A plugin for the release's pytest. Its tests import the release's package, because they use undocumented names."""

import json
import os
import sys
from pathlib import Path

import pytest
from predecessor_programs import Finder  # type: ignore[import-not-found]  # the copy of programs.py

assert "conclave" not in sys.modules
Finder.root = Finder.release


def _note_script(event, arguments):
    if event == "subprocess.Popen" and "-c" in (command := arguments[1]):
        with Path(os.environ["PREDECESSOR_SCRIPTS"]).open("a", encoding="utf-8") as file:
            file.write(json.dumps(str(command[command.index("-c") + 1])) + "\n")


sys.addaudithook(_note_script)


@pytest.fixture(scope="session", autouse=True)
def _no_node_of_the_release():
    """A node in pytest's process would be the release's, so its test would show nothing."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("conclave.system.assembly.VaultNode.__init__", lambda *_, **__: pytest.fail("an old server"))
        yield
