"""Opens a snapshot of Vault or OpenBao that has an automatic seal, with the `seal` block of that old server's configuration.

Such a seal has a *key service*, such as AWS KMS or an HSM, encrypt the root key. The stored result is a *blob* (`keys.py`).
The clients of the key services are those of Conclave's own seals. Only the form of the stored values differs.

Source: the blobs of OpenBao's go-kms-wrapping.
"""

import asyncio
import re
from base64 import urlsafe_b64decode
from collections.abc import Mapping
from pathlib import Path
from typing import Final, override

from conclave.config import seals as blocks
from conclave.config.reader import ENVIRONMENT_PREFIXES, ConfigError, load_seal_blocks
from conclave.formats.text import TextError
from conclave.migration.errors import Unreadable
from conclave.migration.keys import Blob, Seal, aes_gcm_open
from conclave.sdk.seals import SealFailed
from conclave.storage.barrier.seal import StoredKey
from conclave.system.lifecycle.seals import load_service
from conclave.system.lifecycle.seals.static import StaticKey

_CLIENT_VARIABLES: Final = frozenset(
    prefix + name
    for prefix in ENVIRONMENT_PREFIXES
    for name in ("ADDR", "TOKEN", "NAMESPACE", "CACERT", "CLIENT_CERT", "CLIENT_KEY", "TLS_SERVER_NAME", "SKIP_VERIFY")
)
"""Variables that are hidden from the `seal` blocks. On a server, they supply the missing settings of a transit seal. For this
command, they hold the address and the root token of the new cluster, and that token must not go to the old seal's server."""
_BASE64_URL: Final = re.compile(rb"(?:[\w-]{4})*(?:[\w-]{2,3})?")
_ANONYMOUS: Final = " (the block has no token; set it there, or VAULT_TRANSIT_SEAL_TOKEN)"


def read_seal_blocks(path: Path, environment: Mapping[str, str]) -> tuple[tuple[blocks.Seal, ...], list[str]]:
    """Return the `seal` blocks of the old configuration, and warnings.

    Raises:
        Unreadable: it cannot be read, or a block is invalid.
    """
    try:
        return load_seal_blocks(path, {name: environment[name] for name in environment.keys() - _CLIENT_VARIABLES})
    except ConfigError as error:
        raise Unreadable(str(error)) from None


class AutomaticSeal(Seal):
    """The key service of the snapshot's type, among the configured ones.

    Raises:
        Unreadable: there is none, or it cannot work.
    """

    def __init__(self, kind: str, configured: tuple[blocks.Seal, ...]) -> None:
        if kind not in blocks.SEALS:
            raise Unreadable(
                f'the snapshot has seal "{kind}", which Conclave lacks; '
                "migrate the old server to key shares, and save a new snapshot"
            )
        fitting = [block for block in configured if block.type == kind]
        if not fitting:
            raise Unreadable(
                f'the snapshot has seal "{kind}", and recovery keys do not open it; '
                "pass a file with that block of the old configuration as -seal-config"
            )
        self._block = min(fitting, key=lambda block: block.disabled)  # the first enabled block, or else the first
        try:
            self._service = load_service(self._block)
        except SealFailed as error:
            raise Unreadable(str(error)) from None

    @property
    @override
    def mismatch(self) -> str:
        return f"the key of {self._block!r} is not the one that encrypted the snapshot"

    @override
    def open(self, blob: Blob) -> bytes | None:
        try:
            return self._open(blob)
        except (SealFailed, TextError) as error:
            lacks_token = isinstance(self._block, blocks.TransitSeal) and not self._block.token
            raise Unreadable(str(error) + (_ANONYMOUS if lacks_token else "")) from None

    def _open(self, blob: Blob) -> bytes | None:
        """Decrypt a blob in the layout of its seal's type.

        With Azure, and with AWS or Google if the blob has a `mechanism`, the service decrypts only `wrapped_key`. That is the
        AES key of the ciphertext (envelope encryption). Other services decrypt the ciphertext itself. For PKCS #11 and
        Azure, the blob's key id is rewritten in the form that Conclave's own seal stores.
        """
        block = self._block
        if isinstance(self._service, StaticKey):
            return aes_gcm_open(self._service.key_with_id(blob.key_id), blob.iv, blob.ciphertext)
        if isinstance(block, blocks.Pkcs11Seal):
            # The blob names its key as "LABEL:ID", and Conclave's seal expects "METHOD:ID:LABEL".
            if blob.key_id:
                label, _, key_id = blob.key_id.rpartition(":")
            else:
                label = block.key_label
                key_id = block.key_id
            method = "gcm" if blob.iv else block.rsa_oaep_hash  # AES-GCM has an IV, and RSA-OAEP has none.
            return self._decrypt(blob.iv + blob.ciphertext, f"{method}:{key_id.removeprefix('0x')}:{label}")
        if isinstance(block, blocks.AzureSeal):
            key = self._decrypt(_raw(blob.wrapped_key), f"{block.key_name}/{blob.key_id}")
            return aes_gcm_open(key, blob.iv, blob.ciphertext)
        if isinstance(block, (blocks.AwsSeal, blocks.GoogleSeal)) and blob.mechanism:
            return aes_gcm_open(self._decrypt(blob.wrapped_key), blob.iv, blob.ciphertext)
        return self._decrypt(blob.ciphertext)

    def _decrypt(self, ciphertext: bytes, key_id: str = "") -> bytes:
        return asyncio.run(self._service.fetch(StoredKey(ciphertext, key_id, self._service.fingerprint)))


def _raw(wrapped_key: bytes) -> bytes:
    """Return Azure's wrapped key as bytes. Older versions of the old server store it in Base64."""
    return urlsafe_b64decode(wrapped_key) if _BASE64_URL.fullmatch(wrapped_key) else wrapped_key
