"""The built file."""

import subprocess
import sys

import pytest

from scripts import pyz


@pytest.fixture(scope="session")
def client_file(tmp_path_factory):
    file = tmp_path_factory.mktemp("the client") / "conclave.pyz"
    subprocess.run([sys.executable, pyz.__file__, file], check=True)
    return file
