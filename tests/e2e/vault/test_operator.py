"""The procedures with key shares."""

import base64
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.vault.pairs import Pair

pytestmark = pytest.mark.suite("vault")


class Keyring:
    """GnuPG with one key, whose public part is in `file`."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700)
        self.directory, self.file = directory, directory / "ann.asc"
        self._gpg("--passphrase=", "--quick-generate-key", "ann@shop.example", "default", "default", "never")
        self.file.write_bytes(self._gpg("--armor", "--export"))

    def decrypt(self, message: str) -> str:
        return self._gpg("--decrypt", stdin=base64.b64decode(message)).decode()

    def _gpg(self, *arguments: str, stdin: bytes = b"") -> bytes:
        command = ["gpg", "--batch", f"--homedir={self.directory}", *arguments]
        return subprocess.run(command, input=stdin, capture_output=True, check=True).stdout


@pytest.fixture(scope="module")
def keyring(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Keyring]:
    made = Keyring(tmp_path_factory.mktemp("gpg") / "home")
    yield made
    subprocess.run(["gpgconf", f"--homedir={made.directory}", "--kill", "gpg-agent"], check=True)


def enter_shares(pair: Pair, command: str, nonce: str) -> Any:
    """Enter enough shares, and return the last output."""
    return [pair.json(command, f"-nonce={nonce}", key) for key in pair.keys[:2]][-1]


def test_a_root_token_is_generated(new: Pair) -> None:
    new.initialize()

    assert "403" in new.run("operator", "generate-root", "-init", token="", code=2)
    begun = new.json("operator generate-root", "-init")
    encoded = enter_shares(new, "operator generate-root", begun["nonce"])["encoded_token"]
    token = new.run("operator", "generate-root", f"-decode={encoded}", f"-otp={begun['otp']}").strip()

    assert new.json("token lookup", token=token)["data"]["policies"] == ["root"]


def test_a_rekey_is_cancelled_and_another_replaces_the_shares(new: Pair) -> None:
    new.initialize()
    begin = ("-init", "-key-shares=2", "-key-threshold=2")
    new.run("operator", "rekey", "-cancel", f"-nonce={new.json('operator rekey', *begin)['nonce']}")
    assert new.json("operator rekey", "-status")["started"] is False

    keys = enter_shares(new, "operator rekey", new.json("operator rekey", *begin)["nonce"])["keys_base64"]
    new.run("operator", "seal")

    new.unseal(keys)
    assert new.json("status")["n"] == 2


def test_shares_and_the_root_token_are_encrypted_to_their_holders(new: Pair, keyring: Keyring) -> None:
    one = ("-key-shares=1", "-key-threshold=1", f"-pgp-keys={keyring.file}")

    made = new.json("operator init", *one, f"-root-token-pgp-key={keyring.file}")
    new.keys, new.token = [keyring.decrypt(made["unseal_keys_b64"][0])], keyring.decrypt(made["root_token"])
    new.unseal(new.keys)
    begun = new.json("operator rekey", "-init", "-backup", *one)
    new.keys = [keyring.decrypt(enter_shares(new, "operator rekey", begun["nonce"])["keys_base64"][0])]
    begun = new.json("operator generate-root", "-init", f"-pgp-key={keyring.file}")
    token = keyring.decrypt(enter_shares(new, "operator generate-root", begun["nonce"])["encoded_token"])

    assert new.json("token lookup", token=token)["data"]["policies"] == ["root"]
    assert begun["pgp_fingerprint"] in new.run("operator", "rekey", "-backup-retrieve")
