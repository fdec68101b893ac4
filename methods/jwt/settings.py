"""The configuration of the jwt method: the source of the keys, the OpenID client, and settings for all roles.

A write replaces the whole configuration, as in Vault.
"""

from functools import cached_property
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.errors import InvalidRequest
from conclave.core.http_calls import HttpClient, HttpSettings, check_address
from conclave.core.idle_fields import idle
from conclave.core.signed_tokens import ALGORITHMS, KEYS_MAX, read_public_key
from conclave.methods.jwt.provider import ProviderSettings

_NO_SOURCE: Final = "exactly one of 'jwt_validation_pubkeys', 'jwks_url' or 'oidc_discovery_url' must be set"


class Config(Struct, frozen=True, array_like=True, dict=True):
    """The configuration as it is stored. New fields come last, with defaults."""

    bound_issuer: str = ""
    default_role: str = ""
    public_keys: list[str] = []
    key_set_address: str = ""
    key_set_authorities_pem: str = ""
    address: str = ""
    authorities_pem: str = ""
    client_id: str = ""
    client_secret: str = ""
    algorithms: list[str] = []
    state_key: bytes = b""  # encrypts the `state` of logins through a browser

    @cached_property
    def provider(self) -> ProviderSettings | None:
        """The settings of the provider; None with static keys."""
        if self.address:
            return ProviderSettings(self.address, self.authorities_pem, is_discovered=True)
        if self.key_set_address:
            return ProviderSettings(self.key_set_address, self.key_set_authorities_pem)
        return None


class WriteConfig(Struct):
    """The fields of `config`."""

    jwt_validation_pubkeys: Annotated[list[str], Meta(description="Static public keys or certificates, as PEM.")] = []
    jwks_url: Annotated[str, Meta(description="Address of a JSON Web Key Set.")] = ""
    jwks_ca_pem: Annotated[str, Meta(description="CA certificates for `jwks_url`, as PEM.")] = ""
    oidc_discovery_url: Annotated[
        str, Meta(description="Address of an OpenID provider, without `/.well-known/openid-configuration`.")
    ] = ""
    oidc_discovery_ca_pem: Annotated[str, Meta(description="CA certificates for the provider, as PEM.")] = ""
    oidc_client_id: Annotated[str, Meta(description="Client id at the provider.")] = ""
    oidc_client_secret: Annotated[str, Meta(description="Client secret at the provider.")] = ""
    oidc_response_mode: Annotated[str, Meta(description="`query`; no other mode is supported.")] = ""
    oidc_response_types: Annotated[list[str], Meta(description="`code`; no other type is supported.")] = []
    jwt_supported_algs: Annotated[
        list[str],
        Meta(description="Accepted signature algorithms; by default all, for logins through a browser RS256."),
    ] = []
    bound_issuer: Annotated[str, Meta(description="The only accepted issuer (`iss`).")] = ""
    default_role: Annotated[str, Meta(description="The role for logins without one.")] = ""
    skip_jwks_validation: Annotated[
        bool, Meta(description="Whether to save the configuration even if the provider does not answer.")
    ] = False
    provider_config: Annotated[
        dict[str, Any], Meta(description="Settings for specific providers; none are supported.")
    ] = {}
    namespace_in_state: Annotated[bool, idle("the callback is sent to the namespace of the mount")] = False


def checked(sent: WriteConfig, state_key: bytes) -> Config:
    """Validate the fields, without a call to the provider, and return the configuration.

    Args:
        sent: the fields.
        state_key: 32 bytes.

    Raises:
        InvalidRequest: a field is invalid.
    """
    if sum(map(bool, (sent.jwt_validation_pubkeys, sent.jwks_url, sent.oidc_discovery_url))) != 1:
        raise InvalidRequest(_NO_SOURCE)
    _check_browser_fields(sent)
    for name in sent.jwt_supported_algs:
        if name not in ALGORITHMS:
            raise InvalidRequest(f'invalid jwt_supported_algs: unsupported signing algorithm "{name[:20]}"')
    return Config(
        bound_issuer=sent.bound_issuer,
        default_role=sent.default_role.lower(),
        public_keys=_checked_keys(sent.jwt_validation_pubkeys),
        key_set_address=_checked_address(sent.jwks_url, "jwks"),
        key_set_authorities_pem=_checked_authorities(sent.jwks_ca_pem, "jwks_ca_pem"),
        address=_checked_address(sent.oidc_discovery_url, "oidc discovery"),
        authorities_pem=_checked_authorities(sent.oidc_discovery_ca_pem, "oidc_discovery_ca_pem"),
        client_id=sent.oidc_client_id,
        client_secret=sent.oidc_client_secret,
        algorithms=sent.jwt_supported_algs,
        state_key=state_key,
    )


def _check_browser_fields(sent: WriteConfig) -> None:
    if bool(sent.oidc_client_id) != bool(sent.oidc_client_secret):
        raise InvalidRequest("both 'oidc_client_id' and 'oidc_client_secret' must be set for OIDC")
    if sent.oidc_client_id and not sent.oidc_discovery_url:
        raise InvalidRequest("'oidc_discovery_url' must be set for OIDC")
    if sent.oidc_response_mode not in ("", "query"):
        raise InvalidRequest(f"invalid response_mode: \"{sent.oidc_response_mode[:20]}\"; only 'query' is supported")
    if any(each != "code" for each in sent.oidc_response_types):
        raise InvalidRequest(f"invalid response_types {sent.oidc_response_types}; only 'code' is supported")
    if sent.provider_config:
        name = str(sent.provider_config.get("provider", ""))[:40]
        raise InvalidRequest(f'invalid provider_config: provider "{name}" not found in custom providers')


def _checked_keys(texts: list[str]) -> list[str]:
    if len(texts) > KEYS_MAX:
        raise InvalidRequest(f"'jwt_validation_pubkeys' has at most {KEYS_MAX} keys")
    texts = [text.strip() for text in texts]
    for text in texts:
        try:
            read_public_key(text)
        except ValueError as error:
            raise InvalidRequest(f"error parsing public key: {error}") from None
    return texts


def _checked_address(text: str, what: str) -> str:
    """Return a valid address unchanged, since a trailing slash can matter."""
    if text:
        try:
            check_address(text, "it")
        except InvalidRequest as error:
            raise InvalidRequest(f"error checking {what} URL: {', '.join(error.messages)}") from None
    return text.strip()


def _checked_authorities(text: str, name: str) -> str:
    if text:
        try:
            HttpClient(HttpSettings("", authorities_pem=text)).check()
        except InvalidRequest as error:
            raise InvalidRequest(f"error checking {name}: {', '.join(error.messages)}") from None
    return text


def described(config: Config, status: str) -> dict[str, Any]:
    """Return the configuration for a response, without secrets."""
    return {
        "bound_issuer": config.bound_issuer,
        "default_role": config.default_role,
        "jwks_ca_pem": config.key_set_authorities_pem,
        "jwks_url": config.key_set_address,
        "jwt_supported_algs": config.algorithms,
        "jwt_validation_pubkeys": config.public_keys,
        "namespace_in_state": True,
        "oidc_client_id": config.client_id,
        "oidc_discovery_ca_pem": config.authorities_pem,
        "oidc_discovery_url": config.address,
        "oidc_response_mode": "",
        "oidc_response_types": [],
        "provider_config": {},
        "status": status,
    }
