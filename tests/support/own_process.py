"""A plugin of pytest that runs each test with the marker `own_process` in a new process, with its fixtures.

Limits, signals and settings of the interpreter would otherwise reach the threads of other tests, or outlast the test.
"""

import os
import subprocess
import sys

import pytest

VARIABLE = "CONCLAVE_OWN_PROCESS"
IS_OWN_PROCESS = VARIABLE in os.environ


class OwnProcess(pytest.Item):
    """Stands for a test in the process that has collected it."""

    def runtest(self):
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        variables |= {VARIABLE: "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-m", "pytest", "-q", "-p", "pytest_timeout", "-p", "no:cacheprovider", self.nodeid]
        ended = subprocess.run(
            command, cwd=self.config.rootpath, env=variables, capture_output=True, text=True, check=False
        )
        if ended.returncode:
            pytest.fail(ended.stdout + ended.stderr, pytrace=False)
        if " passed" not in ended.stdout:
            pytest.skip(ended.stdout)

    def reportinfo(self):
        return self.path, 0, self.name


@pytest.hookimpl(trylast=True)  # after the selection by markers and names
def pytest_collection_modifyitems(items):
    for index, item in enumerate(items):
        if not IS_OWN_PROCESS and item.get_closest_marker("own_process"):
            items[index] = OwnProcess.from_parent(item.parent, name=item.name)
