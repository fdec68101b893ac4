"""The `seal` blocks of the configuration: their keys, and the environment variables that stand for them. Pure.

A *key* in `_key` and in "the keys of a seal" is a setting of the block, not a cryptographic key. `seal_rules.py` fills the
keys from the environment and checks them. `system/lifecycle/seals/` uses the result.

Source: Vault's and OpenBao's documentation, "Configuration: seal".
"""

from collections.abc import Mapping
from typing import Annotated, ClassVar, Final, Literal

from msgspec import Meta, Struct, field


def _key(description: str, *overrides: str, defaults: tuple[str, ...] = (), is_required: bool = False) -> Meta:
    """Return a key's description for users, with the rules that `seal_rules.py` reads from `extra`.

    Args:
        overrides: environment variables that win over the file.
        defaults: environment variables that count only if the file lacks the key.
    """
    parts = [description]
    if is_required:
        parts.append("Required.")
    for title, names in (("Overridden by", overrides), ("Defaults to", defaults)):
        if names:
            parts.append(f"{title} {' or '.join(f'`{name}`' for name in names)}.")
    extra = {"overrides": _with_bao(overrides), "defaults": _with_bao(defaults), "is_required": is_required}
    return Meta(description=" ".join(parts), extra=extra)


def _with_bao(names: tuple[str, ...]) -> tuple[str, ...]:
    """Return the names of variables, preceded by OpenBao's name for each one that starts with `VAULT_`."""
    bao_names = [f"BAO_{name.removeprefix('VAULT_')}" for name in names if name.startswith("VAULT_")]
    return (*bao_names, *names)


class Seal(Struct, frozen=True, kw_only=True):
    """The keys of every seal. In the names of variables, `BAO_` may replace `VAULT_`."""

    type: ClassVar[str]
    disabled: Annotated[bool, _key("Marks the old seal during a seal migration.")] = False

    def __repr__(self) -> str:
        return f'seal "{self.type}"'  # other fields may be secret


class ShamirSeal(Seal, frozen=True, kw_only=True):
    """`seal "shamir"`: people unseal a node with key shares. The default."""

    type = "shamir"


class StaticSeal(Seal, frozen=True, kw_only=True):
    """`seal "static"`: a key that the platform provides, in a file or a variable."""

    type = "static"
    current_key: Annotated[
        str,
        _key(
            "32 bytes: raw, hex or base64; or `file://PATH` or `env://NAME`.",
            "VAULT_STATIC_SEAL_CURRENT_KEY",
            is_required=True,
        ),
    ] = ""
    current_key_id: Annotated[
        str, _key("A permanent name of that key.", "VAULT_STATIC_SEAL_CURRENT_KEY_ID", is_required=True)
    ] = ""
    previous_key: Annotated[str, _key("The old key, during a rotation.", "VAULT_STATIC_SEAL_PREVIOUS_KEY")] = ""
    previous_key_id: Annotated[str, _key("The old key's name.", "VAULT_STATIC_SEAL_PREVIOUS_KEY_ID")] = ""


class TransitSeal(Seal, frozen=True, kw_only=True):
    """`seal "transit"`: a key in the transit engine of another Conclave, Vault or OpenBao."""

    type = "transit"
    url: Annotated[
        str, _key("URL of that server.", "VAULT_TRANSIT_SEAL_ADDR", defaults=("VAULT_ADDR",), is_required=True)
    ] = field(default="", name="address")
    token: Annotated[
        str, _key("A token that may encrypt and decrypt.", "VAULT_TRANSIT_SEAL_TOKEN", defaults=("VAULT_TOKEN",))
    ] = ""
    mount_path: Annotated[str, _key("Path of the engine.", "VAULT_TRANSIT_SEAL_MOUNT_PATH", is_required=True)] = ""
    key_name: Annotated[str, _key("Name of the key.", "VAULT_TRANSIT_SEAL_KEY_NAME", is_required=True)] = ""
    key_id_prefix: Annotated[
        str, _key("Text to put before the key version that is stored with the encrypted unseal key.")
    ] = ""
    namespace: Annotated[str, _key("Namespace of the engine.", "VAULT_NAMESPACE")] = ""
    disable_renewal: Annotated[bool, _key("Do not renew the token.", "VAULT_TRANSIT_SEAL_DISABLE_RENEWAL")] = False
    tls_ca_cert: Annotated[str, _key("PEM file of the server's CA.", defaults=("VAULT_CACERT",))] = ""
    tls_client_cert: Annotated[str, _key("PEM file of a client certificate.", defaults=("VAULT_CLIENT_CERT",))] = ""
    tls_client_key: Annotated[str, _key("PEM file of its key.", defaults=("VAULT_CLIENT_KEY",))] = ""
    tls_server_name: Annotated[
        str, _key("The name to expect in the server's certificate.", defaults=("VAULT_TLS_SERVER_NAME",))
    ] = ""
    tls_skip_verify: Annotated[bool | None, _key("Accept any certificate.", defaults=("VAULT_SKIP_VERIFY",))] = None


class Pkcs11Seal(Seal, frozen=True, kw_only=True):
    """`seal "pkcs11"`: an AES or RSA key in a hardware security module. Needs the extra `pkcs11`."""

    type = "pkcs11"
    lib: Annotated[str, _key("Path of the vendor's library.", "VAULT_HSM_LIB", is_required=True)] = ""
    slot: Annotated[str, _key("Number of the slot; required without token_label.", "VAULT_HSM_SLOT")] = ""
    token_label: Annotated[str, _key("Label of the token.", "VAULT_HSM_TOKEN_LABEL")] = ""
    pin: Annotated[str, _key("The user's PIN.", "VAULT_HSM_PIN", is_required=True)] = ""
    key_label: Annotated[str, _key("Label of the key; required without key_id.", "VAULT_HSM_KEY_LABEL")] = ""
    key_id: Annotated[str, _key("Id of the key, in hex.", "VAULT_HSM_KEY_ID")] = ""
    mechanism: Annotated[
        str,
        _key(
            "CKM_AES_GCM (0x1087) or CKM_RSA_PKCS_OAEP (0x0009); by default, the key's type decides.",
            "VAULT_HSM_MECHANISM",
        ),
    ] = ""
    rsa_oaep_hash: Annotated[
        Literal["sha1", "sha224", "sha256", "sha384", "sha512"], _key("The hash for RSA.", "VAULT_HSM_RSA_OAEP_HASH")
    ] = "sha256"
    generate_key: Annotated[bool, _key("Create an AES key if the key is missing.", "VAULT_HSM_GENERATE_KEY")] = False


class AwsSeal(Seal, frozen=True, kw_only=True):
    """`seal "awskms"`: a symmetric key in AWS KMS. Needs the extra `awskms`."""

    type = "awskms"
    kms_key_id: Annotated[
        str, _key("Id, ARN or alias of the key.", "AWSKMS_WRAPPER_KEY_ID", "VAULT_AWSKMS_SEAL_KEY_ID", is_required=True)
    ] = ""
    region: Annotated[
        str,
        _key(
            "The key's region. Without one, the key's ARN or the profile gives it; the last resort is us-east-1.",
            defaults=("AWS_REGION", "AWS_DEFAULT_REGION"),
        ),
    ] = ""
    endpoint: Annotated[str, _key("URL of the service, for private endpoints.", "AWS_KMS_ENDPOINT")] = ""
    access_key: Annotated[
        str, _key("An access key id. By default, the AWS SDK uses its variables, a profile or the machine's role.")
    ] = ""
    secret_key: Annotated[str, _key("The secret of access_key.")] = ""
    session_token: Annotated[str, _key("For temporary credentials.")] = ""
    shared_creds_filename: Annotated[str, _key("Path of a credentials file.")] = ""
    shared_creds_profile: Annotated[str, _key("The profile to use.")] = ""


class GoogleSeal(Seal, frozen=True, kw_only=True):
    """`seal "gcpckms"`: a symmetric key in Google Cloud KMS. Needs the extra `gcpckms`."""

    type = "gcpckms"
    credentials: Annotated[
        str,
        _key(
            "Path of a service account's key file; by default, Application Default Credentials are used.",
            "GOOGLE_CREDENTIALS",
        ),
    ] = ""
    project: Annotated[str, _key("The key ring's project.", "GOOGLE_PROJECT", is_required=True)] = ""
    region: Annotated[str, _key("The key ring's location.", "GOOGLE_REGION")] = "global"
    key_ring: Annotated[
        str, _key("Name of the key ring.", "GCPCKMS_WRAPPER_KEY_RING", "VAULT_GCPCKMS_SEAL_KEY_RING", is_required=True)
    ] = ""
    crypto_key: Annotated[
        str, _key("Name of the key.", "GCPCKMS_WRAPPER_CRYPTO_KEY", "VAULT_GCPCKMS_SEAL_CRYPTO_KEY", is_required=True)
    ] = ""
    endpoint: Annotated[str, _key("URL of the service, for private endpoints.")] = ""


class AzureSeal(Seal, frozen=True, kw_only=True):
    """`seal "azurekeyvault"`: an RSA key in Azure Key Vault or Managed HSM. Needs the extra `azurekeyvault`."""

    type = "azurekeyvault"
    vault_name: Annotated[
        str,
        _key(
            "Name of the key vault.",
            "AZUREKEYVAULT_WRAPPER_VAULT_NAME",
            "VAULT_AZUREKEYVAULT_VAULT_NAME",
            is_required=True,
        ),
    ] = ""
    key_name: Annotated[
        str,
        _key("Name of the key.", "AZUREKEYVAULT_WRAPPER_KEY_NAME", "VAULT_AZUREKEYVAULT_KEY_NAME", is_required=True),
    ] = ""
    tenant_id: Annotated[str, _key("The application's tenant.", "AZURE_TENANT_ID")] = ""
    client_id: Annotated[str, _key("Id of the application or managed identity.", "AZURE_CLIENT_ID")] = ""
    client_secret: Annotated[
        str,
        _key(
            "The application's secret. Without it, Azure's DefaultAzureCredential is used, which finds a managed "
            "identity, for example.",
            "AZURE_CLIENT_SECRET",
        ),
    ] = ""
    environment: Annotated[
        Literal["azurepubliccloud", "azureusgovernmentcloud", "azurechinacloud"],
        _key("The cloud.", "AZURE_ENVIRONMENT"),
    ] = "azurepubliccloud"
    resource: Annotated[str, _key("The key vault's domain, such as managedhsm.azure.net.", "AZURE_AD_RESOURCE")] = ""
    endpoint: Annotated[str, _key("URL of the key vault, instead of vault_name and resource.")] = ""
    authority_host: Annotated[
        str,
        _key("URL of the login service; Microsoft is not asked to validate it.", defaults=("AZURE_AUTHORITY_HOST",)),
    ] = ""


class PluginSeal(Seal, frozen=True, kw_only=True):
    """A block with another label. Its plugin checks its keys, when the node starts."""

    label: str
    settings: tuple[tuple[str, str], ...] = ()

    @property
    def type(self) -> str:  # type: ignore[override]  # here, it differs between blocks
        return self.label


SEALS: Final[Mapping[str, type[Seal]]] = {
    kind.type: kind for kind in (ShamirSeal, StaticSeal, TransitSeal, Pkcs11Seal, AwsSeal, GoogleSeal, AzureSeal)
}
