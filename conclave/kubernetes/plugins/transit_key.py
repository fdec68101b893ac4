"""The transit key of the KMS plugin, and the identity of its versions.

Kubernetes' API server has the plugin encrypt its data keys, and stores a *key id* with each ciphertext. The id must change
whenever the key material does. A key's name and version number are not enough for that: a key can be deleted and created
again, and a restored vault counts its versions a second time.

So a version is identified by a *fingerprint*: the HMAC of `LABEL` under that version. The fingerprint is the same on every
node, and after a restore of the key under another name.
"""

import base64
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from conclave.agent.errors import AgentError
from conclave.client.errors import Rejected
from conclave.kubernetes.plugins.vault import Vault

LABEL: Final = b"conclave kubernetes kms key id"
"""Changing it would change every key id."""
FINGERPRINT_BYTES: Final = 16
_LATEST: Final = 0
"""As `key_version`, this asks transit for the latest version."""
_VERSIONED: Final = re.compile(r"vault:v(?P<number>[0-9]{1,9}):(?P<base64>[A-Za-z0-9+/]+={0,2})")
"""A ciphertext or an HMAC of transit."""
_KEY_ID: Final = re.compile(r"conclave:v(?P<number>[0-9]{1,9}):[0-9a-f]{32}(?::[0-9]+)?")
_ADVICE: Final = {
    "too old": "it is retired; lower the key's min_decryption_version to {number}",
    "too new": "the key has no such version; it was replaced, or restored from an older backup",
    "authentication failed": "another key of this name encrypted the data, or the data is damaged",
}
"""What transit's refusals to decrypt mean to the operator of a cluster."""


class Version(NamedTuple):
    """A version of the key; `fingerprint` is hexadecimal."""

    number: int
    fingerprint: str

    def key_id(self, returns: int = 0) -> str:
        """Return its id for Kubernetes; `returns` counts how often it has become the latest version again.

        A script in docs/guides/operate/kubernetes-secret-encryption.md searches etcd's values for this form.
        """
        return f"conclave:v{self.number}:{self.fingerprint}" + (f":{returns}" if returns else "")


class TransitKey:
    """A key in the vault; for any thread. Deadlines are times of `time.monotonic`.

    Each method raises `Rejected` if the request is refused, and `CommandError` if the vault is unavailable.
    """

    def __init__(self, vault: Vault, mount: str, name: str) -> None:
        self._vault = vault
        self._mount = mount.strip("/")
        self._name = name

    def check(self, deadline: float) -> Version:
        """Return the latest version, after a trial of all that the API server needs.

        Without the trial, a policy that forbids decryption would go unnoticed until the API server restarts.
        """
        version = self._identify(_LATEST, deadline)
        ciphertext = self._encrypt(LABEL, version.number, deadline)
        if self.decrypt(ciphertext, version.key_id(), deadline) != LABEL:
            raise AgentError(f"the key {self._name} does not decrypt what it has encrypted")
        return version

    def encrypt(self, plaintext: bytes, version: Version, deadline: float) -> bytes:
        """Return a ciphertext of exactly this version."""
        ciphertext = self._encrypt(plaintext, version.number, deadline)
        # Transit selects a version only by its number. If the key was replaced, that number now has another fingerprint.
        if self._identify(version.number, deadline) != version:
            raise Rejected(f"the key {self._name} has been replaced", 409)
        return ciphertext

    def decrypt(self, ciphertext: bytes, key_id: str, deadline: float) -> bytes:
        """Return the plaintext of a ciphertext, whose version must be that of `key_id`."""
        parsed_id = _KEY_ID.fullmatch(key_id)
        found = _VERSIONED.fullmatch(ciphertext.decode("latin-1"))
        if not parsed_id:
            raise Rejected("the key id is not one of Conclave's; another KMS plugin encrypted the data", 400)
        number = parsed_id["number"]
        if not found or found["number"] != number:
            raise Rejected(f"the ciphertext does not belong to the key id {key_id}", 400)
        try:
            return _decoded(self._call("decrypt", {"ciphertext": found[0]}, "plaintext", deadline))
        except Rejected as error:
            advice = next((text for cause, text in _ADVICE.items() if cause in error.cause), None)
            if advice is None:
                raise
            subject = f"version {number} of {self._mount}/keys/{self._name}"
            raise Rejected(f"cannot decrypt with {subject}: {advice.format(number=number)}", 400) from error

    def _encrypt(self, plaintext: bytes, number: int, deadline: float) -> bytes:
        body = {"plaintext": base64.b64encode(plaintext).decode(), "key_version": number}
        return self._call("encrypt", body, "ciphertext", deadline).encode()

    def _identify(self, number: int, deadline: float) -> Version:
        """Ask the vault for the fingerprint of the version with this number, or of the `_LATEST` one."""
        body = {"input": base64.b64encode(LABEL).decode(), "key_version": number, "algorithm": "sha2-256"}
        found = _VERSIONED.fullmatch(self._call("hmac", body, "hmac", deadline))
        if not found:
            raise AgentError(f"{self._mount} is not a transit mount: its HMAC names no version")
        return Version(int(found["number"]), _decoded(found["base64"])[:FINGERPRINT_BYTES].hex())

    def _call(self, operation: str, body: Mapping[str, object], field: str, deadline: float) -> str:
        """Send a request for the key to transit, and return one field of the response."""
        value = self._vault.call("PUT", f"{self._mount}/{operation}/{self._name}", body, deadline=deadline).get(field)
        if not isinstance(value, str):
            raise AgentError(f"{self._mount} is not a transit mount: the response to {operation} has no {field}")
        return value


def _decoded(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise AgentError("the vault's response is not valid Base64") from None
