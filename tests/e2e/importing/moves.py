"""A real source, a new target, and the import between them."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import httpx

from tests.support.harness import Node, conclave, wait_until

PRODUCTS = os.environ.get("IMPORT_SOURCES", "bao").split()
"""The programs that write the snapshots: "bao", "vault" or both."""


class Server:
    """One node of Vault, OpenBao or Conclave, with a client. Paths may start with a namespace."""

    def __init__(self, directory, program="", more_config=""):
        found = program and shutil.which(program, path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
        assert found or not program, f"{program} is not on PATH"
        self.node = Node(directory, program or "target", program=[found] if found else conclave(), is_forked=not found)
        self.node.configure(more_raft="performance_multiplier = 1", more_config=more_config)
        self.address, self.shares, self.token = self.node.address, [], ""
        self.http = httpx.Client(base_url=f"{self.address}/v1/", trust_env=False, timeout=60)

    def start(self):
        """Start, initialise if it is new, and unseal."""
        self.node.start()
        if not self.token:
            made = self.call("PUT", "sys/init", {"secret_shares": 3, "secret_threshold": 2})
            self.shares, self.token = made["keys_base64"], made["root_token"]
        for share in self.shares[:2]:
            self.call("PUT", "sys/unseal", {"key": share})
        wait_until(lambda: self.node.health() == 200, "the server is active")

    def stop(self):
        self.node.end()

    def send(self, method, path, body=None, token=None, **headers):
        """Return the response to a request, with the root token unless another is given; "" for none."""
        token = self.token if token is None else token
        return self.http.request(method, path, json=body, headers={"X-Vault-Token": token, **headers})

    def call(self, method, path, body=None, token=None, **headers):
        """Return the JSON of a request that must succeed."""
        response = self.send(method, path, body, token, **headers)
        assert response.is_success, (method, path, response.status_code, response.text)
        return response.json() if response.content else None

    def read(self, path, token=None):
        return self.call("GET", path, token=token)["data"]

    def keys(self, path):
        return sorted(self.call("LIST", path)["data"]["keys"])

    def write(self, path, /, **fields):
        return self.call("POST", path, fields)


class Move:
    """Fill `source`, call `run`, and compare `target`. The source keeps running unless a test stops it."""

    def __init__(self, directory, product, source_config=""):
        self.directory, self.product = directory, product
        self.source, self.target = Server(directory, product, source_config), Server(directory)
        self.snapshot, self.shares_file = directory / "source.snap", directory / "shares"
        self.report = {}

    def save(self):
        """Save the source's snapshot and its shares."""
        self.snapshot.write_bytes(self.source.send("GET", "sys/storage/raft/snapshot").raise_for_status().content)
        self.shares_file.write_text("\n".join(self.source.shares))

    def command(self, *arguments):
        """Run `conclave` against the target."""
        environment = {**os.environ, "VAULT_ADDR": self.target.address, "VAULT_TOKEN": self.target.token}
        return subprocess.run(
            conclave(*arguments), env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )

    def run(self, *flags):
        """Save a snapshot, import it, and return the report."""
        self.save()
        keys = f"-unseal-keys-file={self.shares_file}"
        done = self.command("operator", "import", "-format=json", keys, *flags, str(self.snapshot))
        assert done.returncode == 0, (done.stderr, self.target.node.log.read_text()[-3000:])
        self.report = json.loads(done.stdout)
        return self.report

    def findings(self, prefix):
        """Return the reasons of all that was skipped or changed below a path, by path."""
        found = self.report["skipped"] + self.report["changed"]
        return {each["path"]: each["reason"] for each in found if each["path"].startswith(prefix)}


@contextmanager
def started_move(directory, product, source_config=""):
    move = Move(directory, product, source_config)
    try:
        move.source.start()
        move.target.start()
        yield move
    finally:
        for server in (move.source, move.target):
            server.stop()
            server.http.close()
