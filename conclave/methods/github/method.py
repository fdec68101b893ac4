"""The operations of the github auth method.

A user logs in with a personal access token. With it, the method asks GitHub whether the user is a member of the configured
organization, and of which teams. `maps.py` maps teams and users to policies. The access token is kept with the issued token
as its *evidence*, so that a renewal can ask GitHub again.

An organization can be renamed, and its old name can go to somebody else. So the configuration also stores its id.
"""

import os
import re
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.methods.github.api import DEFAULT_ADDRESS, GitHubApi, Member
from conclave.methods.github.maps import MapOperations, mapped_policies
from conclave.sdk import (
    Context,
    InvalidRequest,
    IssuedToken,
    Login,
    MountContext,
    ParametersWithGroups,
    Response,
    Spelling,
    Step,
    Storage,
    TokenParameters,
    Unavailable,
    common,
    confidential,
    keeps_omitted,
    operation,
    or_not_found,
)
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import (
    check_current,
    check_origin,
    check_same_policies,
    check_unchanged,
    overwritten,
    shown_fields,
    with_policies,
)
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings, check_address
from conclave.sdk.engine.recoverable import Recoverable

LOOKUP_TOKEN_VARIABLE: Final = "VAULT_AUTH_CONFIG_GITHUB_TOKEN"  # noqa: S105  (the name of a variable)
_PROVIDER: Final = "GitHub"
_NO_RESPONSE: Final = "GitHub gave no valid response; the server's log has the reason"
_ORGANIZATION: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,254}")
_TOKEN: Final = re.compile(r"[!-~]{1,1024}")


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration. New fields come last, with defaults."""

    organization: str = ""
    organization_id: int = 0  # 0 only after an import; the first login sets it
    base_url: str = ""  # with a trailing slash
    parameters: TokenParameters = TokenParameters()


@common("organization", "base_url", "token_policies", "token_ttl")
@keeps_omitted
class WriteConfig(TokenFields):
    """The fields of `config`; missing ones stay unchanged."""

    organization: Annotated[
        str | None, Meta(description="Required in the first write. The organization whose members may log in.")
    ] = None
    organization_id: Annotated[
        int | None, Meta(description="The organization's id; looked up at GitHub by default.")
    ] = None
    base_url: Annotated[
        str | None,
        Meta(description="An Enterprise Server's API, such as `https://github.example.com/api/v3`; empty: github.com."),
    ] = None


class Credentials(Struct):
    """The fields of a login."""

    token: Annotated[
        str, Meta(description="Required. A personal access token with the scope `read:org`."), confidential()
    ] = ""


class GitHub(MapOperations):
    """Login with a personal access token of GitHub."""

    type = "github"
    # The maps can be read in a loaded snapshot, and copied from there to the live state.
    recoverable = (Recoverable("map/teams/{key}"), Recoverable("map/users/{key}"))
    # Policies see a map's key in lower case. The handler gets the key as it was typed, because a read shows that form.
    spellings = tuple(Spelling(f"map/{kind}/{{key}}", str.lower, keeps_typed=True) for kind in ("teams", "users"))
    names_ignore_case = True
    importer = "conclave.methods.github.importing:GitHubImporter"
    calls_outside = True

    # `storage_bound` documents what this route stores although anybody can call it; see `_pin_organization`.
    @operation("login", update=Credentials, authenticated=False, storage_bound="the organization's id, once")
    async def login(self, ctx: MountContext, body: Credentials) -> Response:
        """Log in with a personal access token."""
        config = _configured(ctx)
        token = body.token.removeprefix("\ufeff").strip()  # U+FEFF is a byte order mark.
        check_origin(ctx, config.parameters)
        member = await _member(ctx, config, token)
        if not config.organization_id:
            config = await _pin_organization(ctx, config, member.organization.id)
        policies = mapped_policies(ctx.storage, member)

        # Other requests run while the login waits. So this runs in the step that creates the token.
        def confirm(storage: Storage) -> None:
            check_unchanged(storage, "config", config)
            check_current(policies, mapped_policies(storage, member))

        login = Login(
            alias_name=member.name,
            display_name=member.name,
            parameters=with_policies(config.parameters, policies),
            metadata={"org": member.organization.login, "username": member.name},
            alias_metadata={},  # Without this, the alias would get a copy of `metadata`.
            confirm=confirm,
            groups=member.teams,
            evidence=token,
        )
        return Response(login=login)

    async def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Ask GitHub again, and return the current token parameters and teams."""
        config = _configured(ctx)
        member = await _member(ctx, config, token.evidence)
        parameters = with_policies(config.parameters, mapped_policies(ctx.storage, member))
        check_same_policies(token, parameters)
        return ParametersWithGroups(**structs.asdict(parameters), groups=member.teams)

    @operation("config", update=WriteConfig)
    async def write_config(self, ctx: MountContext, body: WriteConfig) -> Step:
        """Create or change the configuration."""
        wanted = changed(ctx.storage.get("config", Config) or Config(), body)
        organization_id = wanted.organization_id or await _look_up_id(ctx, wanted)

        # Another write may have come during the lookup. So this last step applies the fields again, to the current
        # configuration, and checks that the id was looked up for the same organization and server.
        def store(step: MountContext) -> Response:
            config = changed(step.storage.get("config", Config) or Config(), body)
            check_current((wanted.organization, wanted.base_url), (config.organization, config.base_url))
            step.storage.put(
                "config", structs.replace(config, organization_id=config.organization_id or organization_id)
            )
            health_of(step, self.type).forget(_PROVIDER)  # Earlier failures were those of the old configuration.
            return Response()

        return store

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration."""
        config = or_not_found(ctx.storage.get("config", Config))
        return Response(shown_fields(config))


def changed(before: Config, sent: WriteConfig) -> Config:
    """Return the configuration after a write, or raise `InvalidRequest`.

    If the write names another organization and gives no id, the id becomes 0, so that the caller looks it up.
    """
    config = overwritten(before, sent)
    organization = config.organization.strip()
    address = config.base_url.strip()
    if not organization:
        raise InvalidRequest("organization is a required parameter")
    if not _ORGANIZATION.fullmatch(organization):
        raise InvalidRequest("organization must be the name in its address at GitHub, such as my-company")
    if not 0 <= config.organization_id < 1 << 63:
        raise InvalidRequest("organization_id must be a positive number of at most 63 bits")
    if re.search("[@?#]", address):
        raise InvalidRequest("base_url cannot have a login, a query or a fragment")
    needs_new_id = sent.organization_id is None and organization.lower() != before.organization.lower()
    return Config(
        organization=organization,
        organization_id=0 if needs_new_id else config.organization_id,
        base_url=check_address(address, "base_url") + "/" if address else "",
        parameters=token_fields.merged(before.parameters, sent),
    )


async def _look_up_id(ctx: MountContext, config: Config) -> int:
    """Ask GitHub for the id of the organization in a configuration that is not stored yet."""
    # The token is sent to `base_url`, and belongs to the server's operator. So only the root namespace may use it.
    token = "" if ctx.request.namespace else os.environ.get(LOOKUP_TOKEN_VARIABLE, "").strip()
    # The mount's own client stays as it is, because logins go on with the stored configuration.
    client = HttpClient(_settings(config))
    try:
        return await GitHubApi(client, token).organization_id(config.organization)
    finally:
        await client.aclose()


async def _member(ctx: MountContext, config: Config, token: str) -> Member:
    if not _TOKEN.fullmatch(token):
        raise InvalidRequest("token must be a personal access token of GitHub: 1 to 1024 ASCII characters, no spaces")
    api = GitHubApi(ctx.resource("api", _settings(config), HttpClient), token)
    try:
        with health_of(ctx, GitHub.type).watching(_PROVIDER):
            member = await api.member(config.organization_id, config.organization)
    except Unavailable:
        raise Unavailable(_NO_RESPONSE) from None
    if member.organization.login.lower() != config.organization.lower():
        ctx.warn(
            f'the organization name has changed to "{member.organization.login}"; '
            f"check that, and write it to the configuration with organization_id={config.organization_id}"
        )
    return member


async def _pin_organization(ctx: MountContext, config: Config, organization_id: int) -> Config:
    """Store the id that an imported configuration lacks, unless the configuration has changed meanwhile."""
    pinned = structs.replace(config, organization_id=organization_id)

    def store(step: MountContext) -> None:
        if step.storage.get("config", Config) == config:
            step.storage.put("config", pinned)

    await ctx.atomically(store)
    return pinned


def _settings(config: Config) -> HttpSettings:
    return HttpSettings(config.base_url or DEFAULT_ADDRESS)


def _configured(ctx: Context) -> Config:
    config = ctx.storage.recall("config", Config)
    if config is None:
        raise InvalidRequest("configuration has not been set")
    return config
