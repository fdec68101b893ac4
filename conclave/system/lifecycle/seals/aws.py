"""`seal "awskms"`: an automatic seal, whose unseal key is encrypted by a symmetric key in AWS KMS.

It uses botocore, the core of AWS's library. Its calls block, so `BlockingService` runs them in a thread (`sdk/seals.py`).
"""

import contextlib
import re
from typing import Any, Final

import botocore.config
import botocore.session

from conclave.config.seals import AwsSeal
from conclave.formats.client_tls import adapt_urllib3
from conclave.sdk.seals import NETWORK_SECONDS_MAX, BlockingService, SealFailed, secret_header, silence
from conclave.storage.barrier.seal import StoredKey

DEFAULT_REGION: Final = "us-east-1"
_ARN: Final = re.compile(r"arn:[^:]+:kms:(?P<region>[^:]+):")


class AwsKms(BlockingService):
    """One KMS key. Its ARN is the key id; AWS does not show the versions of a key."""

    def __init__(self, block: AwsSeal) -> None:
        super().__init__(block, block.region, block.endpoint, block.kms_key_id)
        if bool(block.access_key) != bool(block.secret_key):
            raise SealFailed("set both access_key and secret_key, or neither")
        silence("botocore", "urllib3")  # At debug level, they would log requests with the unseal key.
        adapt_urllib3()  # Certificates are then verified as in Go.
        self._block = block
        self._session = botocore.session.Session(profile=block.shared_creds_profile or None)
        if block.shared_creds_filename:
            self._session.set_config_variable("credentials_file", block.shared_creds_filename)

    def encrypt_blocking(self, plaintext: bytes) -> tuple[str, bytes]:
        with contextlib.closing(self._client()) as client:
            response = client.encrypt(KeyId=self._block.kms_key_id, Plaintext=plaintext)
        return response["KeyId"], response["CiphertextBlob"]

    def decrypt_blocking(self, stored: StoredKey) -> bytes:
        # No `KeyId` is sent, because the ciphertext names its key. So it still opens after the configured alias has moved to
        # another key, and in another region of a multi-region key.
        with contextlib.closing(self._client()) as client:
            return bytes(client.decrypt(CiphertextBlob=stored.ciphertext)["Plaintext"])

    def _region(self) -> str:
        """Return the region to call. A configured one comes first: it may have a replica of a multi-region key."""
        if self._block.region:
            return self._block.region
        if arn := _ARN.match(self._block.kms_key_id):
            return arn["region"]
        return self._session.get_config_variable("region") or DEFAULT_REGION

    def _client(self) -> Any:
        block = self._block
        return self._session.create_client(
            "kms",
            region_name=self._region(),
            endpoint_url=block.endpoint or None,
            aws_access_key_id=secret_header(block.access_key, "access_key") or None,
            aws_secret_access_key=secret_header(block.secret_key, "secret_key") or None,
            aws_session_token=secret_header(block.session_token, "session_token") or None,
            config=botocore.config.Config(
                connect_timeout=NETWORK_SECONDS_MAX, read_timeout=NETWORK_SECONDS_MAX, retries={"total_max_attempts": 1}
            ),
        )
