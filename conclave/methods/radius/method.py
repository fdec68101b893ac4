r"""The operations of the radius auth method. A RADIUS server checks the password (`exchange.py`).

A user's policies come from the entry in `users/`, or else from `unregistered_user_policies`.

The server may accept several names for one account, such as `bob`, `bob@corp` and `CORP\bob`; `corp` is the *realm*. A user
must not escape a restriction, such as a disabled entity or a policy with `deny`, by typing another of these names. So a login
lists the account's *possible* other names and their policies, and the core applies their restrictions (see `Login`).
"""

import re
from collections.abc import Iterator
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.methods.radius.exchange import ATTRIBUTE_BYTES_MAX, PASSWORD_BYTES_MAX, Config, RadiusClient
from conclave.sdk import (
    POLICY_NAMES,
    Collection,
    Context,
    Engine,
    InvalidCredentials,
    InvalidRequest,
    IssuedToken,
    Login,
    MountContext,
    Response,
    Spelling,
    Storage,
    TokenParameters,
    Unavailable,
    common,
    confidential,
    exists_in,
    keeps_omitted,
    names_in,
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
    policy_names,
    shown_fields,
    with_policies,
)
from conclave.sdk.auth.deletions import STILL_LOGS_IN, Deletion, delete_with_tokens
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.risks import Reviewed, Risk
from conclave.sdk.formats import Seconds, are_local, without_realm

_PROVIDER: Final = "RADIUS server"
_HOST: Final = re.compile(r"[a-z0-9_.-]{1,253}|[0-9a-f]{0,4}(:[0-9a-f.]{0,15}){2,7}")


class User(Struct, frozen=True, array_like=True):
    """A stored user. New fields come last, with defaults."""

    policies: list[str]


USERS: Final = Collection("users/{name}", "user", User, str.lower)


class WriteUser(Struct):
    policies: Annotated[list[str], Meta(description="The user's policies."), POLICY_NAMES] = []


@common("host", "port", "secret", "unregistered_user_policies")
@keeps_omitted
class WriteConfig(TokenFields):
    """The fields of `config`; missing ones stay unchanged."""

    host: Annotated[
        str | None, Meta(description="Required in the first write. Name or address of the RADIUS server.")
    ] = None
    port: Annotated[int | None, Meta(description="The server's UDP port; `1812` by default.")] = None
    secret: Annotated[
        str | None, Meta(description="Required in the first write. The shared secret."), confidential()
    ] = None
    unregistered_user_policies: Annotated[
        list[str] | None, Meta(description="Policies of users who have no entry below `users/`."), POLICY_NAMES
    ] = None
    dial_timeout: Annotated[
        Seconds | None, Meta(description="Time limit for resolving the host's name; `10s` by default.")
    ] = None
    read_timeout: Annotated[Seconds | None, Meta(description="Time limit for the response; `10s` by default.")] = None
    nas_port: Annotated[int | None, Meta(description="The NAS-Port of requests; `10` by default.")] = None
    nas_identifier: Annotated[str | None, Meta(description="The NAS-Identifier of requests.")] = None
    require_message_authenticator: Annotated[
        bool | None,
        Meta(description="Whether to ignore responses without a Message-Authenticator; on, except for loopback."),
    ] = None


class Credentials(Struct):
    """The fields of a login."""

    username: Annotated[str, Meta(description="The user's name; required if it is not in the path.")] = ""
    password: Annotated[str, Meta(description="Required. The password."), confidential()] = ""


def _risks_of_config(ctx: MountContext, path: str) -> Iterator[Risk]:
    config = ctx.storage.get(path, Config)
    if config and not config.require_message_authenticator and not are_local([config.host]):
        problem = "somebody on the way to the server can turn a rejection into an acceptance (CVE-2024-3596)"
        yield Risk(problem, fields={"require_message_authenticator": "true"})


class Radius(Engine):
    """Login with an account of a RADIUS server."""

    type = "radius"
    # An entry of `users/` can be recovered from a snapshot.
    recoverable = (Recoverable("users/{name}"),)
    # Policies judge the name in the path in lower case, but `login` gets it as it was typed.
    spellings = (Spelling("login/{urlusername}", lambda name: name.strip().lower(), keeps_typed=True),)
    names_ignore_case = True
    # Reports list the configuration as unsafe if it has such a risk.
    reviewed = (Reviewed("config", _risks_of_config),)
    importer = "conclave.methods.radius.importing:RadiusImporter"
    calls_outside = True
    # With `calls_outside`, a node would otherwise import the HTTP client, which this method does not need.
    libraries = ()

    @operation("login", update=Credentials, authenticated=False)
    @operation("login/{urlusername}", update=Credentials, authenticated=False)
    async def login(self, ctx: MountContext, body: Credentials, urlusername: str = "") -> Response:
        """Log in with a name and a password."""
        config = _configured(ctx)
        typed = (body.username or urlusername).strip()
        # Quotas and the audit log have already taken the name from the path, so the body must not name another user.
        if urlusername and typed.lower() != urlusername.strip().lower():
            raise InvalidRequest("'username' differs from the name in the path; send only one of them")
        check_origin(ctx, config.parameters)
        _check_credential("username", typed, ATTRIBUTE_BYTES_MAX)
        _check_credential("password", body.password, PASSWORD_BYTES_MAX)
        accepted = await _authenticate(ctx, config, typed, body.password)
        policies = _policies(ctx.storage, config, typed)

        def confirm(storage: Storage) -> None:
            # This runs in the step that creates the token. Other requests may have written meanwhile.
            check_unchanged(storage, "config", config)
            check_current(policies, _policies(storage, config, typed))

        metadata = {"policies": ",".join(policies), "username": typed}
        parameters = with_policies(config.parameters, policies)
        possible_names = _possible_names(typed, accepted)
        login = Login(
            alias_name=typed.lower(),
            display_name=typed,
            parameters=parameters,
            metadata=metadata,
            confirm=confirm,
            evidence=body.password,  # The token keeps it, so that `renewal` can authenticate again.
            possible_names=possible_names,
            possible_policies=await _possible_policies(ctx.storage, typed, possible_names),
            # The core adds the existing aliases of this name in other realms to `possible_names`.
            has_realms=True,
        )
        return Response(login=login)

    async def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Authenticate again, and return the current token parameters."""
        config = _configured(ctx)
        name = token.metadata["username"]
        _check_credential("password", token.evidence, PASSWORD_BYTES_MAX)  # An imported token may have none.
        await _authenticate(ctx, config, name, token.evidence)
        parameters = with_policies(config.parameters, _policies(ctx.storage, config, name))
        check_same_policies(token, parameters)
        return parameters

    exists = exists_in(USERS, setting="config")

    @operation("config", update=WriteConfig)
    def write_config(self, ctx: MountContext, body: WriteConfig) -> Response:
        """Create or change the configuration."""
        before = ctx.storage.get("config", Config)
        config = changed(before or Config(), body)
        was_local = before is None or are_local([before.host])
        leaves_loopback = was_local and not are_local([config.host])
        if leaves_loopback and body.require_message_authenticator is None:
            # On the network, somebody could forge a response that has no Message-Authenticator (CVE-2024-3596).
            config = structs.replace(config, require_message_authenticator=True)
        ctx.storage.put("config", config)
        health_of(ctx, self.type).forget(_PROVIDER)
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without the shared secret."""
        config = or_not_found(ctx.storage.get("config", Config))
        return Response(shown_fields(config, "secret"))

    @operation("users/{name}", update=WriteUser)
    def write_user(self, ctx: Context, name: str, body: WriteUser) -> Response:
        """Set the policies of a user."""
        ctx.storage.put(USERS.path(name), User(policy_names(body.policies)))
        return Response()

    read_user = USERS.reader("Return the policies of a user.", lambda user: {"policies": user.policies})

    @operation("users/{name}", delete=Deletion)
    def delete_user(self, ctx: MountContext, name: str, body: Deletion) -> Response:
        """Delete the policies of a user, and revoke their tokens. They can still log in as an unregistered user."""
        delete_with_tokens(ctx, body, USERS.path(name), "username", name)
        ctx.advise(STILL_LOGS_IN)
        return Response()

    list_users = USERS.lister("List the users with policies of their own.")


async def _authenticate(ctx: MountContext, config: Config, name: str, password: str) -> str:
    """Return the server's name for the user, or raise `InvalidCredentials`."""
    try:
        with health_of(ctx, Radius.type).watching(_PROVIDER):
            accepted = await ctx.resource("server", config, RadiusClient).accepted_name(name, password)
    except Unavailable:
        raise InvalidRequest(
            "the authentication server gave no valid response; the server's log has the reason"
        ) from None
    if accepted is None:
        raise InvalidCredentials("access denied by the authentication server")
    return accepted


def _possible_names(typed: str, accepted: str) -> list[str]:
    r"""Return other names that the account may have: the server's name for it, and both names without `DOMAIN\` and `@realm`.

    None is proven: two realms may have the same user name, and a server may return one name for several users.
    """
    names = {typed, accepted, without_realm(typed), without_realm(accepted)}
    return sorted({each.strip().lower() for each in names} - {typed.lower(), ""})


async def _possible_policies(storage: Storage, typed: str, possible_names: list[str]) -> list[str]:
    """Return the policies in `users/` of these names in any realm; none if the typed name has an entry of its own."""
    if _user(storage, typed):
        return []
    wanted = {without_realm(each) for each in (typed.lower(), *possible_names)}
    policies: set[str] = set()
    async for name in names_in(storage, USERS.directory):
        user = _user(storage, name) if without_realm(name) in wanted else None
        if user:
            policies.update(user.policies)
    return sorted(policies)


def _check_credential(field: str, text: str, bytes_max: int) -> None:
    if not text:
        raise InvalidRequest(f"{field} cannot be empty")
    if len(text.encode()) > bytes_max or "\0" in text:
        raise InvalidRequest(f"a {field} has at most {bytes_max} bytes, and no null character")


def changed(before: Config, sent: WriteConfig) -> Config:
    """Return the configuration after a write, or raise `InvalidRequest`."""
    config = overwritten(before, sent)
    host = config.host.strip().strip("[]").lower()
    for field, text in (("host", host), ("secret", config.secret)):
        if not text:
            raise InvalidRequest(f"config parameter `{field}` cannot be empty")
    if not _HOST.fullmatch(host):
        raise InvalidRequest("'host' must be a name or an address, without a port")
    if not 0 < config.port < 1 << 16:
        raise InvalidRequest("'port' must be between 1 and 65535")
    if not 0 <= config.nas_port < 1 << 32:
        raise InvalidRequest("'nas_port' must be between 0 and 4294967295")
    if max(len(config.nas_identifier.encode()), len(config.secret.encode())) > ATTRIBUTE_BYTES_MAX:
        raise InvalidRequest(f"'nas_identifier' and 'secret' have at most {ATTRIBUTE_BYTES_MAX} bytes")
    policy_names(config.unregistered_user_policies)  # They are checked, but stored as written.
    return structs.replace(config, host=host, parameters=token_fields.merged(before.parameters, sent))


def _configured(ctx: Context) -> Config:
    config = ctx.storage.recall("config", Config)
    if config is None:
        raise InvalidRequest("radius backend not configured")
    return config


def _policies(storage: Storage, config: Config, name: str) -> list[str]:
    user = _user(storage, name)
    return policy_names(config.unregistered_user_policies) if user is None else user.policies


def _user(storage: Storage, name: str) -> User | None:
    return storage.get(USERS.path(name), User) if name and "/" not in name else None
