"""A client and a server of different makers. Every test runs with both pairs, so Vault itself confirms its expectations."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.harness import Node, conclave, environment, wait_until

PROGRAMS = {"vault-at-conclave": (["vault"], conclave()), "conclave-at-vault": (conclave(), ["vault"])}
"""The commands of client and server."""


class Pair:
    """A command line, and the server that it talks to.

    Attributes:
        keys: the key shares, once the server is initialised.
        token: the token for the commands; at first the root token.
    """

    def __init__(self, client: Sequence[str], node: Node) -> None:
        self.client = client
        self.node = node
        self.keys: list[str] = []
        self.token = ""

    def run(self, *arguments: str, token: str | None = None, code: int = 0, stdin: str = "") -> str:
        """Return the output of a command; the error output if it is expected to end with another code than 0."""
        token = self.token if token is None else token
        variables = environment(self.node.directory, VAULT_ADDR=self.node.address, VAULT_TOKEN=token)
        done = subprocess.run(
            [*self.client, *arguments], env=variables, input=stdin, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done
        return done.stderr if code else done.stdout

    def json(self, command: str, *arguments: str, token: str | None = None) -> Any:
        """Return the JSON output of a command of one or more words."""
        return json.loads(self.run(*command.split(), "-format=json", *arguments, token=token))

    def initialize(self) -> None:
        """Initialise the server with three shares, of which two unseal, and unseal it."""
        made = self.json("operator init", "-key-shares=3", "-key-threshold=2")
        self.keys, self.token = made["unseal_keys_b64"], made["root_token"]
        self.unseal(self.keys[:2])

    def unseal(self, keys: Sequence[str]) -> None:
        for key in keys:
            self.run("operator", "unseal", key)
        wait_until(lambda: self.node.health() == 200, "the server is active")


@contextmanager
def started_pair(name: str, directory: Path) -> Iterator[Pair]:
    """Yield a pair whose server runs, and is not initialised."""
    client, server = PROGRAMS[name]
    node = Node(directory, "a", program=server, more_raft="performance_multiplier = 1")
    node.start()
    try:
        yield Pair(client, node)
    finally:
        node.end()
