"""`seal "azurekeyvault"`: an RSA key in Azure Key Vault, with RSA-OAEP-256, through Microsoft's libraries.

That key encrypts the cluster's unseal key, so that a node can unseal itself. `sdk/seals.py` has the base class.
"""

import contextlib
import re
from collections.abc import Iterator
from typing import Any, Final

from azure.identity import ClientSecretCredential, DefaultAzureCredential
from azure.keyvault.keys import KeyClient
from azure.keyvault.keys.crypto import KeyWrapAlgorithm

from conclave.config.seals import AzureSeal
from conclave.formats.client_tls import adapt_urllib3
from conclave.sdk.seals import NETWORK_SECONDS_MAX, BlockingService, SealFailed, secret_text, silence
from conclave.storage.barrier.seal import StoredKey

_CLOUDS: Final = {
    "azurepubliccloud": ("vault.azure.net", "login.microsoftonline.com"),
    "azureusgovernmentcloud": ("vault.usgovcloudapi.net", "login.microsoftonline.us"),
    "azurechinacloud": ("vault.azure.cn", "login.chinacloudapi.cn"),
}
"""For each `environment`: the domain of its key vaults, and the host of its login service."""
_LIMITS: Final[dict[str, Any]] = {
    "connection_timeout": NETWORK_SECONDS_MAX,
    "read_timeout": NETWORK_SECONDS_MAX,
    "retry_total": 0,
}
_KEY_ID: Final = re.compile(r"([0-9A-Za-z-]+)/([0-9A-Za-z]+)")


class AzureKeyVault(BlockingService):
    """One key. The key id is "name/version", never a URL: stored data must not decide where credentials go."""

    def __init__(self, block: AzureSeal) -> None:
        domain, authority = _CLOUDS[block.environment]
        self._block = block
        self._authority = block.authority_host or authority
        vault_domain = block.resource.removeprefix("https://") or domain
        self._url = block.endpoint or f"https://{block.vault_name}.{vault_domain}"
        super().__init__(block, self._url, block.key_name)
        if block.client_secret and not (block.tenant_id and block.client_id):
            raise SealFailed("client_secret needs tenant_id and client_id")
        silence("azure", "msal", "urllib3")  # At debug level, these libraries log requests with the unseal key.
        adapt_urllib3()  # They take no TLS context, so our rules for certificates must be set in urllib3 itself.

    def encrypt_blocking(self, plaintext: bytes) -> tuple[str, bytes]:
        name = self._block.key_name
        with self._client() as client:
            # The newest version goes into the key id, so that this ciphertext still opens after a rotation in Azure.
            version = client.get_key(name).properties.version
            key = client.get_cryptography_client(name, key_version=version)
            return f"{name}/{version}", key.wrap_key(KeyWrapAlgorithm.rsa_oaep_256, plaintext).encrypted_key

    def decrypt_blocking(self, stored: StoredKey) -> bytes:
        named = _KEY_ID.fullmatch(stored.key_id)
        if named is None:
            raise SealFailed("the stored key id is not a name with a version")
        name, version = named.groups()
        with self._client() as client:
            key = client.get_cryptography_client(name, key_version=version)
            return key.unwrap_key(KeyWrapAlgorithm.rsa_oaep_256, stored.ciphertext).key

    @contextlib.contextmanager
    def _client(self) -> Iterator[KeyClient]:
        # The library checks that a key vault asks for a token for its own domain. With an `endpoint`, that check is off.
        with (
            contextlib.closing(self._credential()) as credential,
            KeyClient(self._url, credential, verify_challenge_resource=not self._block.endpoint, **_LIMITS) as client,
        ):
            yield client

    def _credential(self) -> ClientSecretCredential | DefaultAzureCredential:
        block = self._block
        options = _LIMITS | {"authority": self._authority, "disable_instance_discovery": bool(block.authority_host)}
        if block.client_secret:
            secret = secret_text(block.client_secret, "client_secret")
            return ClientSecretCredential(block.tenant_id, block.client_id, secret, **options)
        return DefaultAzureCredential(
            managed_identity_client_id=block.client_id or None,
            workload_identity_tenant_id=block.tenant_id or None,
            **options,
        )
