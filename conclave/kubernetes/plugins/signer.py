"""The external signer of service account tokens: a gRPC service that kube-apiserver calls instead of holding a private key.

It passes each request for a signature to Conclave, where the engine `kubernetes-signer` has the keys, and decides what is
signed. `public_keys.py` keeps a copy of the public keys.

Source: KEP-740, and `k8s.io/externaljwt/apis/v1/api.proto`. Kubernetes 1.32 and 1.33 call the same service `v1alpha1`.
"""

from typing import Any, Final

from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.options import Options
from conclave.formats.protobuf import Timestamp, message
from conclave.kubernetes.plugins.config import Config
from conclave.kubernetes.plugins.process import Plugin, serve
from conclave.kubernetes.plugins.public_keys import PublicKeys
from conclave.kubernetes.plugins.rpc import Method
from conclave.kubernetes.plugins.vault import Vault

SERVICES: Final = ("v1.ExternalJWTSigner", "v1alpha1.ExternalJWTSigner")

# The messages of the protocol. Each field has its number and its type.
Empty: Final = message("Empty")
SignRequest: Final = message("SignJWTRequest", claims=(1, str))
SignResponse: Final = message("SignJWTResponse", header=(1, str), signature=(2, str))
Key: Final = message("Key", key_id=(1, str), key=(2, bytes), exclude_from_oidc_discovery=(3, bool))
FetchKeysResponse: Final = message(
    "FetchKeysResponse", keys=(1, [Key]), data_timestamp=(2, Timestamp), refresh_hint_seconds=(3, int)
)
MetadataResponse: Final = message("MetadataResponse", max_token_expiration_seconds=(1, int))


def run(options: Options) -> int:
    """Run the signer, and return the exit code.

    Raises:
        CommandError: it cannot start.
    """
    return serve(options, "Kubernetes signer", _plugin)


def _plugin(config: Config, vault: Vault, metrics: Metrics) -> Plugin:
    assert config.signer, "checked with the configuration"
    mount = config.signer.mount.strip("/")
    keys = PublicKeys(vault, f"{mount}/keys", config.signer.keys_file, metrics)
    signer = _Signer(vault, f"{mount}/sign", keys)
    methods = [
        Method("Sign", SignRequest, signer.sign),
        Method("FetchKeys", Empty, signer.fetch_keys),
        Method("Metadata", Empty, signer.metadata),
    ]
    return Plugin(config.signer.socket, SERVICES, methods, workers=[keys], problem=keys.problem, close=keys.close)


class _Signer:
    def __init__(self, vault: Vault, path: str, keys: PublicKeys) -> None:
        self._vault = vault
        self._path = path
        self._keys = keys

    def sign(self, request: Any, deadline: float) -> Any:
        """Return a signature, but only once `fetch_keys` would return its public key.

        The API server issues the token without checking the signature, so it would not notice an unknown key.
        """
        # An emergency rotation may remove the key between the signature and the refresh by `ensure`. So try a second time.
        for _ in range(2):
            signed = self._vault.call("PUT", self._path, {"claims": request.claims}, deadline=deadline)
            header = signed.get("header")
            signature = signed.get("signature")
            key_id = signed.get("key_id")
            if not (header and signature and key_id):
                raise AgentError(f"PUT {self._path}: the response has no signature; check the signer's mount")
            if self._keys.ensure(key_id, deadline):
                return SignResponse(header=header, signature=signature)
        raise AgentError(f"the vault signed with the key {key_id}, but does not publish it")

    def fetch_keys(self, _request: Any, deadline: float) -> Any:
        known = self._keys.current(deadline)
        keys = [
            Key(key_id=key.key_id, key=key.der, exclude_from_oidc_discovery=key.exclude_from_oidc_discovery)
            for key in known.keys
        ]
        fetched_at = Timestamp(seconds=int(self._keys.fetched_at))
        return FetchKeysResponse(keys=keys, data_timestamp=fetched_at, refresh_hint_seconds=known.refresh_seconds)

    def metadata(self, _request: Any, deadline: float) -> Any:
        return MetadataResponse(max_token_expiration_seconds=self._keys.current(deadline).max_token_seconds)
