"""The files of `make dist`, and the Debian package in a container with systemd and without a network."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from conclave import __version__
from conclave.server.dev_certificates import certificates
from tests.e2e.predecessor.release import check_out

pytestmark = [pytest.mark.suite("package"), pytest.mark.timeout(1800)]

ROOT = Path(__file__).parents[3]
IMAGE = "localhost/conclave-debian-systemd"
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
ADD_TLS = """cat >>/etc/conclave/conclave.hcl <<END
listener "tcp" {
  address       = "127.0.0.1:8300"
  tls_cert_file = "/etc/conclave/vault-cert.pem"
  tls_key_file  = "/etc/conclave/vault-key.pem"
}
END"""
BUILD_NEXT = """
dpkg-deb -R /dist/*.deb /next
sed -i 's/^Version: .*/Version: 99.0.0/' /next/DEBIAN/control
sed -i 's/^__version__ = .*/__version__ = "99.0.0"/' /next/usr/lib/conclave/packages/conclave/__init__.py
rm -r /next/usr/lib/conclave/packages/segno /next/usr/lib/conclave/python/lib/python3.*/xml
dpkg-deb -Znone -b /next /next.deb
"""
"""A later release, without the library and the part of Python that a node imports for its first QR code."""
READ = "conclave kv get -field=value kv/a"


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not (shutil.which("dpkg-deb") and shutil.which("micromamba")):
        pytest.skip("needs Debian and micromamba")
    directory = tmp_path_factory.mktemp("dist")
    run("scripts/dist", directory)
    return directory


@pytest.fixture
def debian(dist: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], str]]:
    """Return a root shell of a new machine, with Debian 12 and no Python but its own."""
    script = "work=$0; say() { :; }; . tests/e2e/compose/podman.sh; "
    script += f"require_podman; settle_podman; make_systemd_image {IMAGE} $debian_image"
    made = subprocess.run(["bash", "-ec", script, tmp_path], cwd=ROOT, capture_output=True, text=True, check=False)
    if made.returncode == 77:
        pytest.skip(made.stderr.strip())
    assert made.returncode == 0, made.stdout + made.stderr
    monkeypatch.setenv("CONTAINERS_CONF", str(tmp_path / "containers.conf"))
    name = f"conclave-package-{os.getpid()}"
    options = [
        "--systemd=always",
        "--network=none",
        f"--volume={dist}:/dist:ro",
        f"--volume={tmp_path}:/test:ro",
        f"--name={name}",
    ]

    def shell(script: str) -> str:
        return run("podman", "exec", "--env=VAULT_ADDR=http://127.0.0.1:8200", name, "bash", "-ec", script)

    try:
        run("podman", "run", "--detach", *options, IMAGE, "/sbin/init")
        shell("apt-get purge -y python3.11-venv; apt-mark auto 'python3*'")
        yield shell
    finally:
        run("podman", "rm", "--force", name)


def initialize(debian):
    """Initialize the node, and store a secret. Return the commands that restart and unseal it."""
    keys = json.loads(debian("conclave operator init -key-shares=1 -key-threshold=1 -format=json"))
    restart = f"systemctl restart conclave; conclave operator unseal {keys['unseal_keys_b64'][0]}"
    debian(f"{restart}; conclave login {keys['root_token']}; conclave secrets enable kv; conclave kv put kv/a value=1")
    return restart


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
    found: dict[str, dict[str, str]] = {kind: {} for kind in ("pkg:pypi", "pkg:conda")}
    for each in document["components"]:
        found[each["purl"].partition("/")[0]][each["name"]] = each["version"]
    packages, interpreter = found.values()

    assert {f"{name}=={packages[name]}" for name in packages} < set((ROOT / "requirements.lock").read_text().split())
    assert packages.keys() & {"cryptography", "asyncpg", "hatchling"} == {"cryptography", "asyncpg"}
    assert all(
        f" {name}={interpreter[name]}=" in (ROOT / "deploy/debian/python.lock").read_text() for name in interpreter
    )
    assert {"python", "openssl"} < interpreter.keys()


def test_an_upgrade_keeps_changes_of_the_rule_for_logrotate(dist: Path) -> None:
    assert "/etc/logrotate.d/conclave" in run("dpkg-deb", "--info", *dist.glob("*.deb"), "conffiles").split()


def test_a_secret_survives_an_upgrade_and_the_removal_of_the_package(debian: Callable[[str], str]) -> None:
    debian(
        "apt-get install -y --no-install-recommends /dist/*.deb; dpkg --verify conclave; ! systemctl is-active conclave"
    )
    debian(". /usr/share/bash-completion/completions/conclave; complete -p conclave")
    debian(f"{CONFIGURE}\nsystemctl enable --now conclave")
    restart = initialize(debian)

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


def test_a_running_node_of_the_last_release_is_upgraded(debian, tmp_path):
    (tmp_path / "source").mkdir()
    source = check_out(tmp_path / "source")
    (source / ".venv").symlink_to(sys.prefix)
    run("env", "EXTRAS=", f"PYTHONPATH={source}", "SOURCE_DATE_EPOCH=1800000000", "scripts/dist", tmp_path, cwd=source)
    debian(f"apt-get install -y --no-install-recommends /test/*.deb; {CONFIGURE}\nsystemctl enable --now conclave")
    restart = initialize(debian)

    debian("apt-get install -y --no-install-recommends /dist/*.deb; apt-get autoremove -y")
    assert __version__ not in debian("conclave status")
    debian("conclave secrets enable totp")
    assert debian("conclave write -field=barcode totp/keys/a generate=true issuer=a account_name=a")

    debian(f"apt-get purge -y 'python3*' 'libpython3*'; {restart}")
    assert __version__ in debian("conclave status")
    assert debian(READ) == "1"


def test_the_node_and_the_client_trust_a_private_ca_of_the_machine(debian, tmp_path):
    with certificates(str(tmp_path), []):
        pass
    debian("apt-get install -y --no-install-recommends /dist/*.deb; install -o conclave /test/*.pem /etc/conclave")
    debian(f"{CONFIGURE}\n{ADD_TLS}\nsystemctl enable --now conclave")
    restart = initialize(debian)
    debian("conclave auth enable jwt")
    as_client = "conclave status -address=https://127.0.0.1:8300"
    as_node = "conclave write auth/jwt/config jwks_url=https://127.0.0.1:8300/v1/identity/oidc/.well-known/keys"
    debian("conclave write identity/oidc/key/a allowed_client_ids='*'; conclave write identity/oidc/role/a key=a")
    assert all("certificate" in debian(f"{each} 2>&1 && exit 1; true") for each in (as_client, as_node))

    debian(f"cp /test/vault-ca.pem /usr/local/share/ca-certificates/company.crt; update-ca-certificates; {restart}")

    debian(f"{as_client}; {as_node}")


def test_a_plugin_is_installed_with_the_package_s_own_pip(debian, tmp_path):
    run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path, cwd=ROOT / "examples/plugin")
    python = "/usr/lib/conclave/current/bin/python"
    debian("apt-get install -y --no-install-recommends /dist/*.deb")

    debian(f"{python} -m pip install --no-deps --target /usr/local/lib/conclave /test/*.whl; dpkg-reconfigure conclave")

    debian(f"{python} -c 'import conclave_example'")


def test_setup_makes_a_node_of_the_installed_package(debian):
    debian("apt-get purge -y 'python3*' 'libpython3*'; apt-get install -y --no-install-recommends /dist/*.deb")

    debian("unset VAULT_ADDR; echo a-password | conclave setup -address=127.0.0.1 -admin=alice -password-file=-")

    debian("unset VAULT_ADDR; conclave kv put secret/a value=1")
    assert debian("systemctl show -p FragmentPath --value conclave").endswith("/lib/systemd/system/conclave.service")
