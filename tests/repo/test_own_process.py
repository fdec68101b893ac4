"""A run of pytest within a test."""

import getpass
import os

from tests.support.own_process import run_pytest


def test_it_spends_no_time_on_deleting_the_files_of_earlier_runs(tmp_path):
    earlier = [tmp_path / f"pytest-of-{getpass.getuser()}" / f"pytest-{number}" for number in range(4)]
    for directory in earlier:
        directory.mkdir(parents=True)
    (tmp_path / "test_one.py").write_text("def test(tmp_path): pass")

    done = run_pytest([], tmp_path, os.environ | {"TMPDIR": str(tmp_path), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"})

    assert done.returncode == 0, done.stdout + done.stderr
    assert all(directory.exists() for directory in earlier)
