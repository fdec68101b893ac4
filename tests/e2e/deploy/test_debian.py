"""The files of `make dist`, and the Debian package in a container with systemd and without a network."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from conclave import __version__

pytestmark = [pytest.mark.suite("package"), pytest.mark.timeout(1800)]

ROOT = Path(__file__).parents[3]
IMAGE = "localhost/conclave-systemd"
CONFIGURE = """cat >/etc/conclave/conclave.hcl <<END
api_addr     = "http://127.0.0.1:8200"
cluster_addr = "https://127.0.0.1:8201"
storage "raft" {
  path    = "/var/lib/conclave"
  node_id = "node-1"
}
listener "tcp" {
  address     = "127.0.0.1:8200"
  tls_disable = true
}
END"""
BUILD_NEXT = """
dpkg-deb -R /dist/*.deb /next
sed -i 's/^Version: .*/Version: 99.0.0/' /next/DEBIAN/control
sed -i 's/^__version__ = .*/__version__ = "99.0.0"/' /next/usr/lib/conclave/packages/conclave/__init__.py
rm -r /next/usr/lib/conclave/packages/segno
dpkg-deb -Znone -b /next /next.deb
"""
"""A later release, without the library that a node imports for its first QR code."""
READ = "conclave kv get -field=value kv/a"


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not shutil.which("dpkg-deb"):
        pytest.skip("needs Debian")
    directory = tmp_path_factory.mktemp("dist")
    run("scripts/dist", directory)
    return directory


@pytest.fixture
def debian(dist: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], str]]:
    """Return a root shell of a new machine, which has Python but neither pip nor ensurepip."""
    script = "work=$0; say() { :; }; . tests/e2e/compose/podman.sh; "
    script += f"require_podman; settle_podman; make_systemd_image {IMAGE}"
    made = subprocess.run(["bash", "-ec", script, tmp_path], cwd=ROOT, capture_output=True, text=True, check=False)
    if made.returncode == 77:
        pytest.skip(made.stderr.strip())
    assert made.returncode == 0, made.stdout + made.stderr
    monkeypatch.setenv("CONTAINERS_CONF", str(tmp_path / "containers.conf"))
    name = f"conclave-package-{os.getpid()}"
    options = ["--systemd=always", "--network=none", f"--volume={dist}:/dist:ro", f"--name={name}"]

    def shell(script: str) -> str:
        return run("podman", "exec", "--env=VAULT_ADDR=http://127.0.0.1:8200", name, "bash", "-ec", script)

    try:
        run("podman", "run", "--detach", *options, IMAGE, "/sbin/init")
        shell("apt-get purge -y python3-pip python3.11-venv")
        yield shell
    finally:
        run("podman", "rm", "--force", name)


def test_the_checksums_cover_each_file(dist: Path) -> None:
    checked = run("sha256sum", "--check", "SHA256SUMS", cwd=dist).splitlines()

    assert sorted(line.rpartition(".")[2] for line in checked) == [
        "deb: OK",
        "gz: OK",
        "json: OK",
        "pyz: OK",
        "tgz: OK",
        "whl: OK",
    ]


def test_the_listed_components_are_locked_and_include_no_tool(dist: Path) -> None:
    document = json.loads((dist / f"conclave-{__version__}.cdx.json").read_text())
    versions = {each["name"]: each["version"] for each in document["components"]}

    assert {f"{name}=={versions[name]}" for name in versions} < set((ROOT / "requirements.lock").read_text().split())
    assert versions.keys() & {"cryptography", "asyncpg", "hatchling", "pip"} == {"cryptography", "asyncpg"}


def test_an_upgrade_keeps_changes_of_the_rule_for_logrotate(dist: Path) -> None:
    assert "/etc/logrotate.d/conclave" in run("dpkg-deb", "--info", *dist.glob("*.deb"), "conffiles").split()


def test_a_secret_survives_an_upgrade_and_the_removal_of_the_package(debian: Callable[[str], str]) -> None:
    debian(
        "apt-get install -y --no-install-recommends /dist/*.deb; dpkg --verify conclave; ! systemctl is-active conclave"
    )
    debian(". /usr/share/bash-completion/completions/conclave; complete -p conclave")
    debian(f"{CONFIGURE}\nsystemctl enable --now conclave")
    keys = json.loads(debian("conclave operator init -key-shares=1 -key-threshold=1 -format=json"))
    restart = f"systemctl restart conclave; conclave operator unseal {keys['unseal_keys_b64'][0]}"
    debian(f"{restart}; conclave login {keys['root_token']}; conclave secrets enable kv; conclave kv put kv/a value=1")

    debian(f"{BUILD_NEXT}\napt-get install -y --no-install-recommends /next.deb")
    assert debian(READ) == "1", "the node is still unsealed"
    assert __version__ in debian("conclave status")
    debian("conclave secrets enable totp")
    assert debian("conclave write -field=barcode totp/keys/a generate=true issuer=a account_name=a")

    debian(restart)
    assert "99.0.0" in debian("conclave status")
    assert debian(READ) == "1"

    debian("systemctl stop conclave; dpkg-reconfigure conclave; systemctl start conclave")
    assert len(debian("ls -d /usr/lib/conclave/venv.*").split()) == 1, "unused environments are removed"

    debian("apt-get purge -y conclave; test ! -e /usr/lib/conclave; ! systemctl is-active conclave")
    debian(f"apt-get install -y --no-install-recommends /next.deb; {CONFIGURE}\n{restart}")
    assert debian(READ) == "1"


def test_setup_makes_a_node_of_the_installed_package(debian):
    debian("apt-get install -y --no-install-recommends /dist/*.deb")

    debian("unset VAULT_ADDR; echo a-password | conclave setup -address=127.0.0.1 -admin=alice -password-file=-")

    debian("unset VAULT_ADDR; conclave kv put secret/a value=1")
    assert debian("systemctl show -p FragmentPath --value conclave").endswith("/lib/systemd/system/conclave.service")
