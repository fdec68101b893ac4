"""A plugin of pytest that runs each test with the marker `own_process` in a new process, with its fixtures.

Limits, signals and settings of the interpreter would otherwise reach the threads of other tests, or outlast the test.
"""

import os
import signal
import subprocess
import sys
import tempfile

import pytest

VARIABLE = "CONCLAVE_OWN_PROCESS"
IS_OWN_PROCESS = VARIABLE in os.environ
SECONDS_MAX = 100
"""Less than the time limit of the calling test, which would show only its own stack."""


class OwnProcess(pytest.Item):
    """Stands for a test in the process that has collected it."""

    def runtest(self):
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        variables |= {VARIABLE: "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        arguments = ["-p", "pytest_timeout", "-p", "no:cacheprovider", self.nodeid]
        ended = run_pytest(arguments, self.config.rootpath, variables)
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


def run_pytest(arguments, directory, variables):
    """Run pytest within a test. If it hangs, it is aborted, and its `stderr` has the stacks of all threads."""
    # Without --basetemp, pytest ends by deleting the files of earlier runs, which may be those of a whole suite.
    with tempfile.TemporaryDirectory() as temporary:
        command = [sys.executable, "-X", "faulthandler", "-m", "pytest", "-q", f"--basetemp={temporary}", *arguments]
        with subprocess.Popen(
            command, cwd=directory, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            try:
                output = process.communicate(timeout=SECONDS_MAX)
            except subprocess.TimeoutExpired:
                process.send_signal(signal.SIGABRT)
                output = process.communicate()
            finally:
                process.kill()
    return subprocess.CompletedProcess(command, process.returncode, *output)
