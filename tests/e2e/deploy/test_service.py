"""What `deploy/` gives to operators: systemd accepts the unit, and a server runs with the example configuration."""

import json
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from conclave.server.dev_certificates import AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, certificates
from tests.support.harness import conclave, environment, free_ports, wait_until
from tests.support.systemd import verified

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "conclave.service"
    text = (DEPLOY / "systemd" / "conclave.service").read_text()
    unit.write_text(text.replace("/opt/conclave/bin/conclave", sys.executable))  # it must exist

    assert verified(unit) == (0, "")


def test_the_unit_waits_for_the_check_of_a_large_state() -> None:
    assert "TimeoutStartSec=infinity" in (DEPLOY / "systemd" / "conclave.service").read_text().splitlines()


def test_the_unit_allows_each_kind_of_socket_that_the_server_opens() -> None:
    unit = (DEPLOY / "systemd" / "conclave.service").read_text()
    allowed = re.findall(r"^RestrictAddressFamilies=(.+)$", unit, re.MULTILINE)[0].split()
    sources = [file.read_text() for file in (DEPLOY.parent / "conclave").glob("*.py")]

    assert {name for text in sources for name in re.findall(r"socket\.(AF_[A-Z0-9]+)", text)} <= set(allowed)


def test_the_unit_lets_the_example_write_where_it_wants_to() -> None:
    unit = (DEPLOY / "systemd" / "conclave.service").read_text()
    written = re.findall(r'"(/var/[^"]+)"', (DEPLOY / "conclave.hcl").read_text())
    directories = [f"/var/lib/{name}" for name in re.findall(r"^StateDirectory=(.+)$", unit, re.MULTILINE)]
    directories += [f"/var/log/{name}" for name in re.findall(r"^LogsDirectory=(.+)$", unit, re.MULTILINE)]
    directories += re.findall(r"^ReadWritePaths=-(.+)$", unit, re.MULTILINE)
    directories.remove("/etc/conclave/tls")  # for tls_managed

    assert len(written) == len(directories) == 3
    assert all(any(Path(path).is_relative_to(directory) for directory in directories) for path in written)


def test_a_server_runs_with_the_example_configuration(tmp_path: Path) -> None:
    api, cluster, *absent = free_ports(4)
    text = (DEPLOY / "conclave.hcl").read_text()
    for name in ("etc/conclave", "var/lib/conclave", "var/log/conclave", "var/backups/conclave"):
        (tmp_path / name).mkdir(parents=True)
        text = text.replace(f"/{name}", f"{tmp_path}/{name}")
    ports = {"node-1.example:8200": api, "node-1.example:8201": cluster, "0.0.0.0:8200": api, "0.0.0.0:8201": cluster}
    ports |= {"node-2.example:8200": absent[0], "node-3.example:8200": absent[1]}
    for address, port in ports.items():
        text = text.replace(address, f"127.0.0.1:{port}")
    directory = tmp_path / "etc" / "conclave"
    (directory / "conclave.hcl").write_text(text)
    log = tmp_path / "log"
    client = environment(tmp_path, VAULT_ADDR=f"https://127.0.0.1:{api}", VAULT_CACERT=str(directory / "ca.pem"))

    with certificates(str(tmp_path / "made"), ()) as made, log.open("wb") as opened:
        for source, target in ((AUTHORITY_FILE, "ca"), (CERTIFICATE_FILE, "tls"), (KEY_FILE, "tls-key")):
            shutil.copy(made / source, directory / f"{target}.pem")
        server = subprocess.Popen(conclave("server", f"-config={directory}"), stdout=opened, stderr=opened, env=client)
    try:
        wait_until(lambda: "server started!" in log.read_text() or server.poll() is not None, "it has started")
        keys = json.loads(said(client, "operator", "init", "-key-shares=1", "-key-threshold=1", "-format=json"))
        said(client, "operator", "unseal", keys["unseal_keys_b64"][0])
        said({**client, "VAULT_TOKEN": keys["root_token"]}, "token", "lookup")
    finally:
        server.send_signal(signal.SIGTERM)
        server.wait(30)

    assert "problem=" not in log.read_text()
    assert '"path":"auth/token/lookup-self"' in (tmp_path / "var" / "log" / "conclave" / "audit.log").read_text()


def said(client: dict[str, str], *arguments: str) -> str:
    """Run the command line, which must succeed, and return what it prints."""
    done = subprocess.run(conclave(*arguments), capture_output=True, text=True, check=False, env=client)
    assert done.returncode == 0, done.stderr
    return done.stdout
