"""The operations of the ldap auth method.

A directory can accept several names for one account, while `users/` and aliases go by name. If `users/ada` has a policy
with a `deny`, Ada must not avoid it by typing `ada@example.com`. So a login also passes on the account's other names, with
their policies and groups; `Login` describes how these restrict it. The variables of a login are:

    typed         the client's input, in the form in which names are stored
    names         the login names that the directory has for the account
    name          the one whose policies in `users/` apply: `typed`, or the first of `names` if the directory has taken
                  characters outside ASCII in `typed` for other characters (`is_respelled`)
    alias_name    finds the entity: the value of `userattr`, or `name` with `username_as_alias`

The *reader* is the account with which the method searches the directory (`binddn` and `bindpass`). `READER` rotates its
password (`rotation.py`).
"""

from collections.abc import Iterator
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.methods.ldap.accounts import Account, Misconfigured, Rejection, log_in
from conclave.methods.ldap.aliases import merges_namesakes
from conclave.methods.ldap.connection import Connection, Connector
from conclave.methods.ldap.mappings import NAME_CHARACTERS_MAX, MappingOperations, groups_and_policies, of_other_names
from conclave.methods.ldap.names import folded, is_respelled, normalized
from conclave.methods.ldap.rotation import READER, RotationOperations
from conclave.methods.ldap.settings import Config, WriteConfig, advice_about, changed, described, filter_warnings
from conclave.sdk import (
    Context,
    InvalidCredentials,
    InvalidRequest,
    IssuedToken,
    Login,
    MountContext,
    ParametersWithGroups,
    Response,
    Spelling,
    Step,
    Storage,
    Unavailable,
    confidential,
    operation,
)
from conclave.sdk.auth.checks import check_current, check_origin, check_same_policies, with_policies
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.connectors.ldap_client import STARTTLS_ADVICE
from conclave.sdk.connectors.locks import locked
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.risks import Reviewed, Risk

PASSWORD_CHARACTERS_MAX: Final = 1024
_PROVIDER: Final = "directory"
"""The name under which the mount tracks the directory's health, for `sys/health`."""
_REJECTED: Final = "ldap operation failed: failed to bind as user"
_NO_RESPONSE: Final = "ldap operation failed: the directory gave no valid response; the server's log has the reason"
_NEW_ALIASES: Final = (
    "'username_as_alias' is now set, because users with the same 'userattr' would share one entity; "
    "a user whose login name differs from that attribute gets a new entity"
)


class Credentials(Struct):
    """The fields of a login."""

    password: Annotated[str, Meta(description="Required. The user's password in the directory."), confidential()] = ""


def _risks_of_config(ctx: MountContext, path: str) -> Iterator[Risk]:
    config = ctx.storage.get(path, Config)
    if config is None:
        return
    yield from config.risks()
    if merges_namesakes(config):
        problem = (
            f"users with the same {config.userattr} share one entity and its policies "
            "(to keep an entity, first rename its alias to the login name)"
        )
        yield Risk(problem, {"username_as_alias": "true"})


class Ldap(MappingOperations, RotationOperations):
    """Login with an account of an LDAP directory or of Active Directory."""

    type = "ldap"
    # Groups and users can be read in a loaded snapshot, and copied from there to the live state.
    recoverable = (Recoverable("groups/{name...}"), Recoverable("users/{name...}"))
    # Policies see a login's name in lower case and with single spaces, but `login` gets it as it was typed.
    spellings = (Spelling("login/{username...}", lambda name: " ".join(name.split()).lower(), keeps_typed=True),)
    names_ignore_case = True  # "Ada" and "ada" are one alias.
    # Reports list the unsafe settings of the configuration.
    reviewed = (Reviewed("config", _risks_of_config),)
    importer = "conclave.methods.ldap.importing:LdapImporter"
    calls_outside = True
    libraries = ("ldap3", "encodings.idna")

    @operation("login/{username...}", update=Credentials, authenticated=False)
    async def login(self, ctx: MountContext, username: str, body: Credentials) -> Response:
        """Log in with a name and a password."""
        _check_credentials(username, body.password)
        config = _configured(ctx)
        check_origin(ctx, config.parameters)
        typed = config.canonical(normalized(username))
        account = await _account(ctx, config, typed, body.password)
        names = [config.canonical(each) for each in account.login_names]
        name = names[0] if is_respelled(typed, account.login_names) else typed
        groups, policies = groups_and_policies(ctx.storage, config, name, account.groups, names)
        alias_name = name if config.username_as_alias else account.name

        # This runs in the step that creates the token, and rejects the login if its basis has changed meanwhile. The reader's
        # password is left out, so that a rotation fails no login.
        def confirm(storage: Storage) -> None:
            current = storage.recall("config", Config) or Config()
            check_current(config.without_passwords(), current.without_passwords())
            check_current((groups, policies), groups_and_policies(storage, config, name, account.groups, names))

        # The groups and policies that `users/` has for any of the account's names. They grant nothing. The login is rejected
        # if one of them has a restriction that the token would lack.
        possible_groups, possible_policies = await of_other_names(ctx.storage, config, [name, *names])
        # If the directory hides the user's entry, the alias is the typed name. With characters outside ASCII, that may be
        # another spelling of a name that already has an entity, whose restrictions must then apply, too.
        may_be_respelled = alias_name == typed and not typed.isascii()
        login = Login(
            alias_name=alias_name,
            display_name=name,
            parameters=with_policies(config.parameters, policies),
            metadata={"username": name},
            alias_metadata={"name": name},
            confirm=confirm,
            groups=groups,
            evidence=body.password,  # `renewal` logs in with it again.
            # The first of `account_names` that has an alias replaces `alias_name`. `possible_names` never give an entity.
            # If the entity of a name in either list is disabled or needs a second factor, that applies to this login.
            account_names=list(dict.fromkeys([typed, *names])) if config.username_as_alias else (),
            possible_names=[folded(typed)] if may_be_respelled else (),
            possible_policies=possible_policies,
            possible_groups=possible_groups,
        )
        if not account.groups:
            ctx.warn("no LDAP groups found in groupDN; only policies from locally-defined groups available")
        return Response(login=login)

    async def renewal(self, ctx: MountContext, token: IssuedToken) -> ParametersWithGroups:
        """Log in at the directory again, and return the current token parameters and groups."""
        config = _configured(ctx)
        name = token.metadata["username"]
        if not token.evidence:  # an imported token of a login without a password
            raise InvalidRequest("the token has no password for the directory; log in again")
        account = await _account(ctx, config, name, token.evidence)
        groups, policies = groups_and_policies(ctx.storage, config, name, account.groups, account.login_names)
        parameters = with_policies(config.parameters, policies)
        check_same_policies(token, parameters)
        return ParametersWithGroups(**structs.asdict(parameters), groups=groups)

    def login_alias(self, ctx: Context, path: str) -> str:
        """Return the typed name as OpenLDAP compares it. The lockout counts failures for it until the entry is found."""
        del ctx
        return folded(path.removeprefix("login/")[:NAME_CHARACTERS_MAX])

    @operation("config", update=WriteConfig)
    async def write_config(self, ctx: MountContext, body: WriteConfig) -> Step:
        """Create or change the configuration. The directory is not contacted before the first login."""
        before = ctx.storage.get("config", Config)
        secured = (before or Config()).with_default_tls(body)
        # StartTLS was turned on by default. Say so now: if the directory lacks it, the failed logins will not tell why.
        if secured != body:
            ctx.advise(f"starttls is on{STARTTLS_ADVICE}")
        # An outdated `bindpass` in the write must not replace a rotated one, which nobody else knows.
        body = await READER.screened(ctx, secured)
        config = await ctx.in_thread(lambda: changed(before or Config(), body))
        # Two users with the same `userattr`, such as a `cn`, could share one alias and entity. A write that would make this
        # possible gets `username_as_alias`, unless it sets that field. An existing risk stays, and is reported.
        was_unsafe = before is not None and merges_namesakes(before)
        if body.username_as_alias is None and not was_unsafe and merges_namesakes(config):
            config = structs.replace(config, username_as_alias=True)
            if before is not None:
                ctx.advise(_NEW_ALIASES)

        def write(step: MountContext) -> Response:
            if step.storage.get("config", Config) != before:
                raise Unavailable("another request has just changed the configuration; try again")
            with READER.storing(step, body):  # It keeps or drops the second password that a rotation may have stored.
                step.storage.put("config", config)
            # This stores the schedule of rotations.
            READER.save(step, body, is_disabled=config.disable_automated_rotation)
            health_of(step, self.type).forget(_PROVIDER)
            for text in advice_about(config):
                step.advise(text)
            return Response(warnings=filter_warnings(config))

        return write

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without its secrets."""
        config = ctx.storage.get("config", Config) or Config()
        return Response(described(config) | READER.described(ctx))


def _check_credentials(username: str, password: str) -> None:
    if not username.strip():
        raise InvalidRequest("missing username")
    if len(username) > NAME_CHARACTERS_MAX or not username.strip().isprintable():
        raise InvalidRequest(f"a username has at most {NAME_CHARACTERS_MAX} characters, all of them printable")
    if not password:
        raise InvalidRequest("password cannot be of zero length when passwordless binds are being denied")
    if len(password) > PASSWORD_CHARACTERS_MAX or "\0" in password:
        raise InvalidRequest(f"a password has at most {PASSWORD_CHARACTERS_MAX} characters, and no null character")


def _configured(ctx: Context) -> Config:
    config = ctx.storage.recall("config", Config)
    if config is None:
        raise InvalidRequest("ldap backend not configured")
    return config


async def _account(ctx: MountContext, config: Config, name: str, password: str) -> Account:
    """Log in at the directory. Only rejected credentials count towards the lockout; an outage locks nobody."""
    connector = ctx.resource("directory", config.connection(), Connector)

    # Once the entry is found, the lockout applies to the entry's own names, whichever spelling was typed.
    def identify(names: list[str]) -> None:
        ctx.identify(*map(folded, names))

    async def attempt(connection: Connection) -> Account | Rejection:
        used = config
        while True:
            try:
                # `log_in` takes this lock only while a rotation leaves the reader's password uncertain, because parallel
                # failures could lock the reader's account.
                turn = locked(ctx, [f"bind/{connection.url}"])
                return await log_in(connection, used, name, password, ctx.now_ns, identify=identify, turn=turn)
            except Misconfigured:  # `bindpass` may have been rotated during this login. If so, try the new one.
                stored = _configured(ctx)
                differs_only_in_passwords = stored != used and stored.without_passwords() == used.without_passwords()
                if not differs_only_in_passwords:
                    raise
                used = stored

    try:
        with health_of(ctx, Ldap.type).watching(_PROVIDER):
            account = await connector.run(attempt)
    except Misconfigured:
        raise InvalidRequest(f"{_REJECTED}; the server's log has the reason") from None
    except Unavailable:
        raise InvalidRequest(_NO_RESPONSE) from None
    if isinstance(account, Rejection):
        raise InvalidCredentials(_REJECTED, user_exists=account.user_exists)
    return account
