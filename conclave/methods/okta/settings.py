"""The configuration of an okta mount, and the address that follows from it."""

import re
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.sdk import (
    HIDDEN,
    InvalidRequest,
    TokenParameters,
    common,
    confidential,
    keeps_omitted,
    normalized,
    older_name_of,
)
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import overwritten, shown_fields
from conclave.sdk.auth.token_fields import TokenFields

_NAME: Final = r"[a-z0-9][a-z0-9_.-]{0,252}"
_PORT: Final = r"(:[1-9][0-9]{0,4})?"
_BASE_URL: Final = re.compile(
    rf"((https://)?{_NAME}|https?://(localhost|127\.0\.0\.1|\[::1\])){_PORT}", re.IGNORECASE | re.ASCII
)
"""A domain, or a complete origin. Passwords leave this machine only with TLS."""
_API_TOKEN: Final = re.compile(r"[ -~]{0,1024}")


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration. New fields come last, with defaults."""

    org_name: str = ""
    api_token: str = ""
    base_url: str = ""
    production: bool | None = None
    bypass_okta_mfa: bool = False
    parameters: TokenParameters = TokenParameters()

    @property
    def address(self) -> str:
        """The origin of the organization's API."""
        if "://" in self.base_url:
            return self.base_url
        default_domain = "oktapreview.com" if self.production is False else "okta.com"
        return f"https://{self.org_name}.{self.base_url or default_domain}"


@common("org_name", "base_url", "api_token", "token_policies")
@keeps_omitted
class WriteConfig(TokenFields):
    """The fields of `config`; missing ones stay unchanged."""

    org_name: Annotated[
        str | None, Meta(description="Required in the first write. The organization: `acme` for acme.okta.com.")
    ] = None
    api_token: Annotated[
        str | None, Meta(description="An API token of Okta, to read the groups of users."), confidential()
    ] = None
    base_url: Annotated[
        str | None,
        Meta(description="The domain after the organization, okta.com by default; or a whole `https://host:port`."),
        normalized(lambda url: url.rstrip("/")),
    ] = None
    bypass_okta_mfa: Annotated[
        bool | None, Meta(description="Whether a password is enough, although Okta asks for a second factor.")
    ] = None
    organization: Annotated[str | None, older_name_of("org_name")] = None
    token: Annotated[str | None, older_name_of("api_token"), confidential()] = None
    production: Annotated[
        bool | None, Meta(description="Without `base_url`, false selects oktapreview.com; true by default."), HIDDEN
    ] = None


def changed(before: Config, sent: WriteConfig) -> Config:
    """Return the configuration after a write, or raise `InvalidRequest`."""
    # This copies each sent field to the stored field of the same name; an omitted one keeps its value.
    config = overwritten(before, sent)
    # The older name of a field counts only if the write lacks the current name.
    name = config.org_name.strip()
    if sent.org_name is None and sent.organization:
        name = sent.organization.strip()
    api_token = config.api_token.strip()
    if sent.api_token is None and sent.token is not None:
        api_token = sent.token.strip()
    base_url = config.base_url.strip().rstrip("/")
    if not name:
        raise InvalidRequest("org_name is missing")
    if not re.fullmatch(_NAME, name, re.IGNORECASE | re.ASCII):
        raise InvalidRequest("org_name must be the start of the organization's address, such as acme for acme.okta.com")
    if base_url and not _BASE_URL.fullmatch(base_url):
        raise InvalidRequest(
            "base_url must be a domain such as okta-emea.com, or an address like https://host:port; "
            "http:// is only for localhost, 127.0.0.1 and [::1]"
        )
    if not _API_TOKEN.fullmatch(api_token):
        raise InvalidRequest("api_token has at most 1024 printable ASCII characters")
    return structs.replace(
        config,
        org_name=name,
        api_token=api_token,
        base_url=base_url,
        production=None if base_url else config.production,
        parameters=token_fields.merged(before.parameters, sent),
    )


def described(config: Config) -> dict[str, object]:
    """Return the configuration for a read. As in Vault, `base_url` and `production` are missing unless they are set."""
    # `shown_fields` returns all fields except the named secret, "api_token".
    fields = shown_fields(config, "api_token") | {"organization": config.org_name}
    unset = {name for name in ("base_url", "production") if fields.get(name) in {"", None}}
    return {name: value for name, value in sorted(fields.items()) if name not in unset}
