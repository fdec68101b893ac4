"""The KMS v2 provider: a gRPC service that Kubernetes' API server calls to encrypt its stored Secrets.

The provider never sees a Secret. It encrypts the seeds from which the API server derives the keys of Secrets, and does so
with a key of the vault's transit engine. A *key id* names one version of that key (`transit_key.py`).

The API server polls `Status`. When that names a new key id, the API server calls `Encrypt`, and is unready unless the
response names the same id. So `Encrypt` uses the version of the last `Status`, even if the key has been rotated since.

Source: KEP-3299, and `k8s.io/kms/apis/v2/api.proto`.
"""

import re
from typing import Any, Final

from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.options import Options
from conclave.client.errors import CommandError, Rejected
from conclave.formats.protobuf import message
from conclave.kubernetes.plugins.config import Config
from conclave.kubernetes.plugins.key_status import Current, KeyStatus
from conclave.kubernetes.plugins.process import Plugin, serve
from conclave.kubernetes.plugins.rpc import ERROR_CHARACTERS_MAX, Method
from conclave.kubernetes.plugins.transit_key import TransitKey
from conclave.kubernetes.plugins.vault import Vault

SERVICE: Final = "v2.KeyManagementService"
PLAINTEXT_BYTES_MAX: Final = 512
"""A seed has 32 bytes. Kubernetes accepts ciphertexts of up to 1,024 bytes, and transit's are Base64."""

# Each field has its number in `api.proto`, and its type. Fields that the provider does not use are left out.
StatusRequest: Final = message("StatusRequest")
StatusResponse: Final = message("StatusResponse", version=(1, str), healthz=(2, str), key_id=(3, str))
EncryptRequest: Final = message("EncryptRequest", plaintext=(1, bytes))
EncryptResponse: Final = message("EncryptResponse", ciphertext=(1, bytes), key_id=(2, str))
DecryptRequest: Final = message("DecryptRequest", ciphertext=(1, bytes), key_id=(3, str))
DecryptResponse: Final = message("DecryptResponse", plaintext=(1, bytes))


def run(options: Options) -> int:
    """Run the KMS plugin, and return the exit code.

    Raises:
        CommandError: it cannot start.
    """
    return serve(options, "Kubernetes KMS plugin", _plugin)


def _plugin(config: Config, vault: Vault, metrics: Metrics) -> Plugin:
    assert config.kms, "checked with the configuration"
    if not re.fullmatch(r"[^/?#%\s]+", config.kms.key):
        raise AgentError('kms: key must be the name of a transit key, such as "kubernetes"; its path goes into mount')
    key = TransitKey(vault, config.kms.mount, config.kms.key)
    status = KeyStatus(key, metrics)
    provider = Provider(key, status)
    methods = [
        Method("Status", StatusRequest, provider.status),
        Method("Encrypt", EncryptRequest, provider.encrypt),
        Method("Decrypt", DecryptRequest, provider.decrypt),
    ]
    return Plugin(config.kms.socket, services=[SERVICE], methods=methods, workers=[status], problem=status.problem)


class Provider:
    """The methods of the service. Each `deadline` is a time of `time.monotonic`.

    `KeyStatus.report` checks the key and returns its latest version. `KeyStatus.reported` is the last such result.
    """

    def __init__(self, key: TransitKey, status: KeyStatus) -> None:
        self._key = key
        self._status = status

    def status(self, _request: Any, deadline: float) -> Any:
        """Return "ok" and the key id, or the reason of a lasting failure."""
        try:
            return StatusResponse(version="v2", healthz="ok", key_id=self._status.report(deadline).key_id)
        except CommandError as error:
            # Repeat the last key id, if there is one. Without an id, the API server would log a second, misleading error.
            last = self._status.reported
            key_id = last.key_id if last else None
            return StatusResponse(version="v2", healthz=str(error)[:ERROR_CHARACTERS_MAX], key_id=key_id)

    def encrypt(self, request: Any, deadline: float) -> Any:
        """Encrypt with the version of the last status; with the latest one if that is retired or gone."""
        if len(request.plaintext) > PLAINTEXT_BYTES_MAX:
            raise Rejected(f"the plaintext is longer than {PLAINTEXT_BYTES_MAX} bytes", 400)
        reported = self._status.reported or self._status.report(deadline)
        try:
            return self._encrypted(request.plaintext, reported, deadline)
        except Rejected:
            latest = self._status.report(deadline)
            if latest == reported:
                raise
            return self._encrypted(request.plaintext, latest, deadline)

    def decrypt(self, request: Any, deadline: float) -> Any:
        """Decrypt with any version that is not retired."""
        return DecryptResponse(plaintext=self._key.decrypt(request.ciphertext, request.key_id, deadline))

    def _encrypted(self, plaintext: bytes, current: Current, deadline: float) -> Any:
        ciphertext = self._key.encrypt(plaintext, current.version, deadline)
        return EncryptResponse(ciphertext=ciphertext, key_id=current.key_id)
