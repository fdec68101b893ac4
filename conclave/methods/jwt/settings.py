"""The configuration of the jwt method: the source of the keys, the OpenID client, and settings for all roles.

A write replaces the whole configuration, as in Vault.
"""

import re
from functools import cached_property, partial
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.methods.jwt.google_credentials import check_credentials
from conclave.methods.jwt.provider_config import (
    GSUITE,
    ProviderConfig,
    read_provider_config,
    with_secret_of,
    without_secrets,
)
from conclave.sdk import (
    HIDDEN,
    MULTILINE,
    InvalidRequest,
    common,
    confidential,
    kept_while,
    normalized,
    one_of,
    redacted_in_reads,
    refers_to,
)
from conclave.sdk.auth.identity_provider import ProviderSettings
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings, check_address
from conclave.sdk.fields.stored_fields import KeepStored, with_stored
from conclave.sdk.jwt import ALGORITHMS, KEYS_MAX, read_public_key

FORM_POST: Final = "form_post"
KEY_SETS_MAX: Final = 32
EXTENSIONS_MAX: Final = 64
_OID: Final = re.compile(r"[0-2](\.(0|[1-9][0-9]{0,39})){1,40}")
_NO_SOURCE: Final = (
    "exactly one of 'jwt_validation_pubkeys', 'jwks_url', 'jwks_pairs' or 'oidc_discovery_url' must be set"
)


class Config(Struct, frozen=True, array_like=True, dict=True):
    """The configuration as it is stored. New fields come last, with defaults.

    The keys that verify tokens have exactly one source: `public_keys`, `key_set_address`, `key_sets` or `address`.
    """

    bound_issuer: str = ""
    default_role: str = ""
    public_keys: list[str] = []
    key_set_address: str = ""  # `jwks_url`
    key_set_authorities_pem: str = ""
    address: str = ""  # `oidc_discovery_url`
    authorities_pem: str = ""  # `oidc_discovery_ca_pem`
    client_id: str = ""
    client_secret: str = ""
    algorithms: list[str] = []
    state_key: bytes = b""  # encrypts the `state` of logins through a browser
    key_sets: list[dict[str, str]] = []  # `jwks_pairs`, as it was written
    response_mode: str = ""
    response_types: list[str] = []
    provider_config: dict[str, Any] = {}  # as it was written
    has_namespace_in_state: bool = True
    tolerated_extensions: list[str] = []  # `unsupported_critical_cert_extensions`

    def __repr__(self) -> str:
        # The default would show the secrets.
        return f"Config({self.client_id!r})"

    @cached_property
    def providers(self) -> list[ProviderSettings]:
        """The settings of the provider, or of each key set; none with static keys."""
        settings = partial(ProviderSettings, tolerated_extensions=tuple(self.tolerated_extensions))
        if self.address:
            return [settings(self.address, self.authorities_pem, is_discovered=True)]
        if self.key_set_address:
            return [settings(self.key_set_address, self.key_set_authorities_pem)]
        return [
            settings(pair["jwks_url"].strip(), pair.get("jwks_ca_pem", ""), number=number)
            for number, pair in enumerate(self.key_sets, 1)
        ]

    @cached_property
    def custom(self) -> ProviderConfig:
        """The settings in `provider_config`."""
        return read_provider_config(self.provider_config)

    @property
    def is_implicit(self) -> bool:
        """Whether logins use OpenID's implicit flow: the browser brings the ID token itself, and no code to exchange."""
        return "id_token" in self.response_types


@common("oidc_discovery_url", "oidc_client_id", "oidc_client_secret", "jwks_url", "default_role")
class WriteConfig(Struct):
    jwt_validation_pubkeys: Annotated[
        list[str], Meta(description="A source of keys: static public keys or certificates, as PEM."), MULTILINE
    ] = []
    jwks_url: Annotated[str, Meta(description="A source of keys: the address of a JSON Web Key Set.")] = ""
    jwks_ca_pem: Annotated[str, Meta(description="CA certificates for `jwks_url`, as PEM."), MULTILINE] = ""
    jwks_pairs: Annotated[
        list[dict[str, str]],
        Meta(description="A source of keys: several key sets, each with `jwks_url` and optionally `jwks_ca_pem`."),
    ] = []
    oidc_discovery_url: Annotated[
        str,
        Meta(
            description="A source of keys: an OpenID provider's address, without `/.well-known/openid-configuration`."
        ),
    ] = ""
    oidc_discovery_ca_pem: Annotated[str, Meta(description="CA certificates for the provider, as PEM."), MULTILINE] = ""
    oidc_client_id: Annotated[str, Meta(description="Client id at the provider.")] = ""
    oidc_client_secret: Annotated[
        str,
        Meta(description="Client secret at the provider."),
        confidential(set_if="oidc_client_id"),
        kept_while(
            "oidc_discovery_url", "oidc_discovery_ca_pem", "unsupported_critical_cert_extensions", "oidc_client_id"
        ),
    ] = ""
    oidc_response_mode: Annotated[
        str, Meta(description="`query` (the default) or `form_post`."), one_of("query", FORM_POST)
    ] = ""
    oidc_response_types: Annotated[
        list[str], Meta(description="`code` (the default), or `id_token` with `form_post`."), one_of("code", "id_token")
    ] = []
    jwt_supported_algs: Annotated[
        list[str],
        Meta(description="Accepted signature algorithms; by default all, but only RS256 for logins through a browser."),
        one_of(*ALGORITHMS),
    ] = []
    bound_issuer: Annotated[str, Meta(description="The only accepted issuer (`iss`).")] = ""
    default_role: Annotated[
        str, Meta(description="The role for logins without one."), refers_to("role"), normalized(str.lower)
    ] = ""
    skip_jwks_validation: Annotated[
        bool, Meta(description="Whether to save the configuration even if the provider does not respond.")
    ] = False
    provider_config: Annotated[
        dict[str, Any],
        Meta(
            description="`provider` (`azure`, `gsuite`, `ibmisam` or `secureauth`), and its settings; see "
            "docs/reference/auth.md."
        ),
        redacted_in_reads(),
        kept_while("oidc_discovery_url"),
    ] = {}
    namespace_in_state: Annotated[
        bool | None,
        Meta(
            description="Whether a `?namespace=` in `redirect_uri` is removed, and sent to the provider in OAuth's "
            "`state` instead; `true` by default. Kept if omitted."
        ),
    ] = None
    unsupported_critical_cert_extensions: Annotated[
        list[str],
        Meta(description="OIDs of unknown critical extensions that the provider's TLS certificates may have."),
    ] = []
    override_allowed_server_names: Annotated[
        list[str],
        Meta(description="Must be empty: the provider's certificate must name the host of its address."),
        HIDDEN,
    ] = []
    keep_stored: KeepStored = []


def checked(sent: WriteConfig, before: Config, *, is_confined: bool) -> Config:
    """Validate the fields, without a call to the provider, and return the configuration. It may read a file.

    Args:
        before: the stored configuration, or a new one with a `state_key` of 32 bytes.
        is_confined: whether the mount is in a namespace, where it may not use the node's files and Google credentials.

    Raises:
        InvalidRequest: a field is invalid.
    """
    sent = with_stored(sent, sent.keep_stored, _keepable(sent, before))
    key_sources = (sent.jwt_validation_pubkeys, sent.jwks_url, sent.jwks_pairs, sent.oidc_discovery_url)
    if len([each for each in key_sources if each]) != 1:
        raise InvalidRequest(_NO_SOURCE)
    _check_browser_fields(sent)
    _check_key_sets(sent)
    _check_provider_config(sent.provider_config, is_confined=is_confined)
    if any(sent.override_allowed_server_names):
        raise InvalidRequest(
            "override_allowed_server_names is not supported: the provider's certificate must name the host of its address"
        )
    oids = sent.unsupported_critical_cert_extensions
    if len(oids) > EXTENSIONS_MAX or not all(map(_OID.fullmatch, oids)):
        raise InvalidRequest(f"error parsing extension OID: at most {EXTENSIONS_MAX} of the form 1.2.3 are expected")
    for name in sent.jwt_supported_algs:
        if name not in ALGORITHMS:
            raise InvalidRequest(f'invalid jwt_supported_algs: unsupported signing algorithm "{name[:20]}"')
    has_namespace_in_state = sent.namespace_in_state
    if has_namespace_in_state is None:
        has_namespace_in_state = before.has_namespace_in_state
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
        state_key=before.state_key,
        key_sets=sent.jwks_pairs,
        response_mode=sent.oidc_response_mode,
        response_types=sent.oidc_response_types,
        provider_config=sent.provider_config,
        has_namespace_in_state=has_namespace_in_state,
        tolerated_extensions=oids,
    )


def _keepable(sent: WriteConfig, before: Config) -> dict[str, Any]:
    """Return the stored values that a write may keep by naming their fields in `keep_stored`.

    A client cannot read the stored secrets, and must not be able to redirect them either. So nothing is kept for another
    `oidc_discovery_url`. The client secret is sent to that address, so it also needs the same TLS settings and client id.
    """
    if sent.oidc_discovery_url.strip() != before.address:
        return {}
    stored: dict[str, Any] = {"provider_config": with_secret_of(before.provider_config, sent.provider_config)}
    if (
        sent.oidc_discovery_ca_pem == before.authorities_pem
        and sent.unsupported_critical_cert_extensions == before.tolerated_extensions
        and sent.oidc_client_id == before.client_id
    ):
        stored["oidc_client_secret"] = before.client_secret
    return stored


def _check_browser_fields(sent: WriteConfig) -> None:
    if bool(sent.oidc_client_id) != bool(sent.oidc_client_secret):
        raise InvalidRequest("both 'oidc_client_id' and 'oidc_client_secret' must be set for OIDC")
    if sent.oidc_client_id and not sent.oidc_discovery_url:
        raise InvalidRequest("'oidc_discovery_url' must be set for OIDC")
    if sent.oidc_response_mode not in ("", "query", FORM_POST):
        raise InvalidRequest(f"invalid response_mode: \"{sent.oidc_response_mode[:20]}\"; use 'query' or 'form_post'")
    if not {"code", "id_token"}.issuperset(sent.oidc_response_types):
        raise InvalidRequest("invalid response_types: 'code' and 'id_token' are allowed")
    if "id_token" in sent.oidc_response_types and sent.oidc_response_mode != FORM_POST:
        raise InvalidRequest(
            "invalid response_types: query response_mode may not be used with an id_token response_type"
        )


def _check_key_sets(sent: WriteConfig) -> None:
    if sent.jwks_pairs and sent.jwks_ca_pem:
        raise InvalidRequest("with 'jwks_pairs', each pair has its own 'jwks_ca_pem'")
    if sent.jwks_pairs and sent.bound_issuer:
        raise InvalidRequest("'bound_issuer' is not supported with 'jwks_pairs'; bind the claim 'iss' in the roles")
    if len(sent.jwks_pairs) > KEY_SETS_MAX:
        raise InvalidRequest(f"'jwks_pairs' has at most {KEY_SETS_MAX} entries")
    for pair in sent.jwks_pairs:
        if not pair.get("jwks_url") or pair.keys() - {"jwks_url", "jwks_ca_pem"}:
            raise InvalidRequest("invalid jwks_pairs: each has 'jwks_url', perhaps 'jwks_ca_pem', and nothing else")
        _checked_address(pair["jwks_url"], "jwks")
        _checked_authorities(pair.get("jwks_ca_pem", ""), "jwks_ca_pem")


def _check_provider_config(given: dict[str, Any], *, is_confined: bool) -> None:
    try:
        custom = read_provider_config(given)
        if custom.provider == GSUITE:
            check_credentials(custom, is_confined=is_confined)
    except InvalidRequest as error:
        raise InvalidRequest(f"invalid provider_config: {', '.join(error.messages)}") from None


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
    """Return a valid address without white space around it. A trailing slash stays, since it can matter."""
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
        "jwks_pairs": config.key_sets,
        "jwks_url": config.key_set_address,
        "jwt_supported_algs": config.algorithms,
        "jwt_validation_pubkeys": config.public_keys,
        "namespace_in_state": config.has_namespace_in_state,
        "oidc_client_id": config.client_id,
        "oidc_discovery_ca_pem": config.authorities_pem,
        "oidc_discovery_url": config.address,
        "oidc_response_mode": config.response_mode,
        "oidc_response_types": config.response_types,
        "provider_config": without_secrets(config.provider_config),
        "status": status,
        "unsupported_critical_cert_extensions": config.tolerated_extensions,
    }
