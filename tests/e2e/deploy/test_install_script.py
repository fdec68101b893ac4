"""`deploy/install` beside a running node. It installs from pip's configured index."""

import json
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
from tests.support.harness import free_ports, wait_until

pytestmark = [pytest.mark.suite("package"), pytest.mark.timeout(1800)]

SETUPS = {
    "98a0df56": "python3 -m venv $0 && $0/bin/pip install -q .",
    "955d98d3": "deploy/install $0",
}
"""The first step of the tutorial of each release."""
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


@pytest.mark.parametrize("commit", SETUPS)
def test_a_node_of_a_release_keeps_its_files_until_it_is_restarted(commit: str, tmp_path: Path) -> None:
    root = tmp_path / "opt"
    run("git", "clone", "-q", ROOT, tmp_path / "source")
    run("sh", "-ec", f"git checkout -q {commit}; {SETUPS[commit]}", root, cwd=tmp_path / "source")
    (next(root.glob("lib/*/site-packages")) / "a_plugin.py").touch()
    before = libraries(root)

    with node(root) as port:
        install(root)
        assert libraries(root) == before
        assert all(get(port, path) for path in FIRST_USES)
        assert __version__ not in version_at(port)
    with node(root) as port:
        first = environments(root)
        assert str(root.resolve() / (root / "current").readlink()) in run(root / "bin/pip", "--version")
        install(root)
        assert __version__ in version_at(port)
        assert first < environments(root)

    assert (root / "lib").resolve() == (root / "current/lib").resolve(), "the release's files are removed"
    assert (root / "share/conclave/conclave.service").exists()
    run(root / "bin/python", "-c", "import a_plugin, conclave", cwd=tmp_path)


def test_unused_environments_are_removed_and_a_failure_changes_nothing(tmp_path: Path) -> None:
    install(tmp_path)
    first = environments(tmp_path)

    failed = subprocess.run(["env", "PIP_NO_INDEX=1", "deploy/install", tmp_path], cwd=ROOT, check=False)
    assert (failed.returncode, environments(tmp_path)) == (1, first)
    install(tmp_path)

    assert environments(tmp_path) == {(tmp_path / "current").resolve()} != first
    assert __version__ in run(tmp_path / "bin/conclave", "version")


def test_the_image_gets_its_commands_in_an_environment_without_pip(tmp_path: Path) -> None:
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path)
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
