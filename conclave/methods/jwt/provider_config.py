"""The field `provider_config`: settings for identity providers that do not put a list of groups into their tokens.

In this file, `given` is the field's map as a client has written it, and `ProviderConfig` is its checked form. One setting,
Google's service account, is a secret. Reads leave it out, so a write that lacks it keeps the stored one.

Source: Vault's pages "OIDC provider configuration" for Entra ID, Google, IBM ISAM and SecureAuth.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.sdk import InvalidRequest
from conclave.sdk.fields.bodies import convert_fields

AZURE: Final = "azure"
GSUITE: Final = "gsuite"
GROUP_SEPARATORS: Final = {"ibmisam": " ", "secureauth": ","}
"""Providers that send all groups as one string, and the character between the groups."""
CONFIG_BYTES_MAX: Final = 64 * 1024
_SECRET: Final = "gsuite_service_account"  # noqa: S105  (the name of a setting)


class ProviderConfig(Struct, frozen=True):
    """The settings of all providers, with the names of the API; `provider` is empty if there are none."""

    provider: str = ""
    fetch_groups: bool = False
    fetch_user_info: bool = False
    gsuite_service_account: str = ""
    gsuite_admin_impersonate: str = ""
    impersonate_principal: str = ""
    groups_recurse_max_depth: Annotated[int, Meta(ge=0)] = 0
    user_custom_schemas: str = ""
    domain: str = ""

    def __repr__(self) -> str:
        return f"ProviderConfig({self.provider!r})"

    @property
    def fetches_schemas(self) -> bool:
        """Whether logins read the user's custom schemas from Google."""
        return self.fetch_user_info and bool(self.user_custom_schemas)


# The settings that each provider uses. Any others are ignored, with a warning.
_SETTINGS: Final[dict[str, tuple[str, ...]]] = {
    AZURE: ("provider", "fetch_groups"),
    GSUITE: ProviderConfig.__struct_fields__,
    **dict.fromkeys(GROUP_SEPARATORS, ("provider",)),
}


def read_provider_config(given: Mapping[str, Any]) -> ProviderConfig:
    """Return the settings that the named provider has.

    Raises:
        InvalidRequest: the provider is unknown, or a setting is invalid.
    """
    if not given:
        return ProviderConfig()
    name = given.get("provider")
    if not isinstance(name, str):
        raise InvalidRequest("'provider' field not found in provider_config")
    if name not in _SETTINGS:
        known = ", ".join(_SETTINGS)
        raise InvalidRequest(f'provider "{name[:40]}" not found in custom providers; known are {known}')
    try:
        stored_bytes = len(msgspec.msgpack.encode(given))
    except OverflowError:
        raise InvalidRequest("a number is too large") from None
    if stored_bytes > CONFIG_BYTES_MAX:
        raise InvalidRequest(f"it has at most {CONFIG_BYTES_MAX} bytes")
    return convert_fields(ProviderConfig, {key: given[key] for key in _SETTINGS[name] if key in given})


def warnings_about(given: Mapping[str, Any]) -> list[str]:
    """Return warnings about valid settings that have no effect."""
    config = read_provider_config(given)
    warnings = []
    if unknown := sorted(given.keys() - _SETTINGS.get(config.provider, ())):
        warnings.append(f"the provider {config.provider} does not use these settings: {', '.join(unknown)[:300]}")
    if config.fetch_user_info != bool(config.user_custom_schemas):
        warnings.append("custom schemas are only fetched with both 'fetch_user_info' and 'user_custom_schemas'")
    return warnings


def without_secrets(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings for a read."""
    return {key: value for key, value in given.items() if key != _SECRET}


def with_secret_of(stored: Mapping[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    """Return settings with the stored secret, unless they have their own or are for another provider."""
    if _SECRET in stored and given.get("provider") == GSUITE:
        return {_SECRET: stored[_SECRET]} | given
    return given
