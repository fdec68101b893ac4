"""`deploy/install` beside a running node. It installs from pip's configured index."""

import json
import re
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from conclave import __version__
from tests.e2e.deploy.test_debian import ROOT, run
from tests.e2e.predecessor import release
from tests.e2e.predecessor.release import OLD_PYTHON
from tests.support.harness import free_ports, wait_until

pytestmark = [pytest.mark.suite("package"), pytest.mark.timeout(1800)]

FIRST_USES = ("ui/login", "v1/sys/metrics", "v1/sys/search?query=a", "v1/sys/internal/specs/openapi")
"""A node imports their modules only when they are requested."""


def install(root: Path) -> None:
    run("deploy/install", root)


def environments(root: Path) -> set[Path]:
    return set(root.glob("venv.*"))


def get(port: int, path: str) -> bytes:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", headers={"X-Vault-Token": "root"})
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        error.close()
        raise


def version_at(port: int) -> str:
    with suppress(OSError):
        return str(json.loads(get(port, "v1/sys/health"))["version"])
    return ""


@contextmanager
def node(root: Path) -> Iterator[int]:
    """Run the program that the unit names, and yield its port."""
    port = free_ports(2)[0]
    options = ("-dev", "-dev-no-store-token", "-dev-root-token-id=root", f"-dev-listen-address=127.0.0.1:{port}")
    with subprocess.Popen([root / "bin/conclave", "server", *options], cwd=root, env={}) as process:
        try:
            wait_until(lambda: version_at(port), "the node serves")
            yield port
        finally:
            process.terminate()


def libraries(environment: Path) -> dict[Path, int]:
    return {file: file.stat().st_mtime_ns for file in environment.glob("lib/**/*.py")}


def install_last_release(root, source):
    """Install it on the old Python, with an extra that is compiled, one that is not, and a plugin with a compiled library."""
    source.mkdir()
    release.install(release.check_out(source), root, "postgresql,ldap")
    run(root / "bin/pip", "install", "--no-deps", "ujson", source / "examples/plugin")


def test_a_node_of_the_last_release_keeps_its_files_and_its_python_until_it_is_restarted(tmp_path: Path) -> None:
    root = tmp_path / "opt"
    install_last_release(root, tmp_path / "source")
    (next(root.glob("lib/*/site-packages")) / "a_plugin.py").touch()
    released = (root / "current").resolve()
    before = libraries(released)

    with node(root) as port:
        said = subprocess.run(["deploy/install", root], cwd=ROOT, capture_output=True, text=True, check=True).stderr
        assert re.findall(r"(?m)^(\w+) was compiled for the previous Python", said) == ["ujson"]
        assert libraries(released) == before
        assert all(get(port, path) for path in FIRST_USES)
        assert __version__ not in version_at(port)
    with node(root) as port:
        first = environments(root) - {released}
        assert str(root.resolve() / (root / "current").readlink()) in run(root / "bin/pip", "--version")
        install(root)
        assert __version__ in version_at(port)
        assert first < environments(root)

    assert not released.exists()
    assert (root / "share/conclave/conclave.service").exists()
    run(root / "bin/python", "-c", "import a_plugin, asyncpg, conclave_example, ldap3", cwd=tmp_path)


def test_an_older_python_gets_one_line_that_says_what_is_needed(tmp_path):
    command = ["env", f"PYTHON={OLD_PYTHON}", "deploy/install", tmp_path / "opt"]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr.count("\n"), list(tmp_path.iterdir())) == (1, 1, [])
    assert done.stderr.startswith("Conclave needs Python 3.15 or later")


def test_the_pip_of_an_older_python_says_what_is_needed(tmp_path):
    run(OLD_PYTHON, "-m", "venv", tmp_path)

    done = subprocess.run([tmp_path / "bin/pip", "install", "-q", ROOT], capture_output=True, text=True, check=False)

    assert re.fullmatch(
        r"ERROR: Package 'conclave-vault' requires a different Python: .* not in '>=3.15'", done.stderr.strip()
    )


def test_unused_environments_are_removed_and_a_failure_changes_nothing(tmp_path: Path) -> None:
    install(tmp_path)
    first = environments(tmp_path)

    failed = subprocess.run(["env", "PIP_NO_INDEX=1", "deploy/install", tmp_path], cwd=ROOT, check=False)
    assert (failed.returncode, environments(tmp_path)) == (1, first)
    install(tmp_path)

    assert environments(tmp_path) == {(tmp_path / "current").resolve()} != first
    assert __version__ in run(tmp_path / "bin/conclave", "version")


def test_the_image_gets_its_commands_and_loses_pip(tmp_path: Path) -> None:
    script = (ROOT / "deploy/image/add-commands.sh").read_text().replace("/opt/conclave", str(tmp_path))

    run("env", f"PATH={Path(sys.executable).parent}:/usr/bin:/bin", "deploy/install", tmp_path)
    run("sh", "-c", script, "deploy/image/add-commands.sh")

    assert __version__ in run(tmp_path / "bin/vault", "version")
    assert not (tmp_path / "bin/pip").exists()


def test_a_directory_with_other_programs_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "bin").mkdir()

    done = subprocess.run(["deploy/install", tmp_path], cwd=ROOT, capture_output=True, text=True, check=False)

    assert (done.returncode, "no installation" in done.stderr) == (1, True)
    assert [each.name for each in tmp_path.iterdir()] == ["bin"]
