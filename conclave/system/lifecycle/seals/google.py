"""`seal "gcpckms"`: a symmetric key in Google Cloud KMS, through Google's library and its REST transport.

This automatic seal lets the key service encrypt and decrypt the unseal key. `BlockingService` (`sdk/seals.py`) calls the
blocking methods in a thread.
"""

import json
import warnings
from typing import Any

from google.cloud import kms_v1

from conclave.config.seals import GoogleSeal
from conclave.formats.client_tls import adapt_urllib3
from conclave.formats.text import TextError
from conclave.sdk.seals import NETWORK_SECONDS_MAX, BlockingService, SealFailed, secret_text, silence
from conclave.storage.barrier.seal import StoredKey


class GoogleKms(BlockingService):
    """One crypto key. Google encrypts with its primary version, whose name is stored as the key id."""

    def __init__(self, block: GoogleSeal) -> None:
        self._block = block
        self._name = kms_v1.KeyManagementServiceClient.crypto_key_path(
            block.project, block.region, block.key_ring, block.crypto_key
        )
        super().__init__(block, self._name)
        silence("google", "urllib3")
        # protobuf decodes Google's responses in a way that Python 3.15 warns of.
        warnings.filterwarnings("ignore", "invalid character", FutureWarning, "google.protobuf")
        adapt_urllib3()

    def encrypt_blocking(self, plaintext: bytes) -> tuple[str, bytes]:
        with self._client() as client:
            response = client.encrypt(name=self._name, plaintext=plaintext, retry=None, timeout=NETWORK_SECONDS_MAX)
        return response.name, response.ciphertext

    def decrypt_blocking(self, stored: StoredKey) -> bytes:
        with self._client() as client:
            response = client.decrypt(
                name=self._name, ciphertext=stored.ciphertext, retry=None, timeout=NETWORK_SECONDS_MAX
            )
        return bytes(response.plaintext)

    def _client(self) -> Any:
        client_class = kms_v1.KeyManagementServiceClient
        options = {"api_endpoint": self._block.endpoint or None}
        if not self._block.credentials:  # The library finds its default credentials.
            return client_class(transport="rest", client_options=options)
        return client_class.from_service_account_info(
            _account(self._block.credentials), transport="rest", client_options=options
        )


def _account(credentials: str) -> dict[str, Any]:
    """Read a service account's key from a path, or from a reference with `file://` or `env://`.

    The value may also be the key's JSON itself, because other tools accept that in GOOGLE_CREDENTIALS.
    """
    is_path = not credentials.startswith(("{", "file://", "env://"))
    try:
        account = json.loads(secret_text(f"file://{credentials}" if is_path else credentials, "credentials"))
    except TextError, ValueError:  # the message would quote the value, which may be a mangled key
        account = None
    if not isinstance(account, dict) or account.get("type") != "service_account":
        raise SealFailed(
            "credentials must be a readable file with the JSON key of a service account; "
            "for other kinds, set GOOGLE_APPLICATION_CREDENTIALS"
        )
    return account
