"""The operations of the okta auth method.

A login is a *transaction* of Okta's Authentication API. Each call returns its next status, such as MFA_REQUIRED after the
password, and SUCCESS after the second factor (`factors.py`). The token's policies come from the configuration, and from the
mount's `users/` and `groups/` (`mappings.py`).
"""

from typing import Annotated, Final

from msgspec import Meta, structs

from conclave.methods.okta import factors
from conclave.methods.okta.api import FAILED, OktaApi, Transaction
from conclave.methods.okta.factors import SecondFactor, pushes_of
from conclave.methods.okta.mappings import MappingOperations, groups_and_policies, of_other_names
from conclave.methods.okta.settings import Config, WriteConfig, changed, described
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
    Storage,
    TokenParameters,
    confidential,
    exists_in,
    operation,
    or_not_found,
)
from conclave.sdk.auth.checks import check_current, check_origin, check_same_policies, check_unchanged, with_policies
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.connectors.http_client import HttpClient, HttpSettings
from conclave.sdk.engine.recoverable import Recoverable

NAME_CHARACTERS_MAX: Final = 255
PASSWORD_CHARACTERS_MAX: Final = 1024
_BYPASS_WARNING: Final = (
    "bypass_okta_mfa is set: a password is enough to log in. Okta reports an expired password only after the second "
    "factor, so that is not noticed either."
)


class Credentials(SecondFactor):
    """The fields of a login."""

    password: Annotated[str, Meta(description="Required. The user's password at Okta."), confidential()] = ""


class Okta(MappingOperations):
    """Login with an account of Okta."""

    type = "okta"
    # These records can be copied back from a loaded snapshot.
    recoverable = (Recoverable("groups/{name...}"), Recoverable("users/{name...}"))
    # Policies see these names in lower case. `login` still gets the name as it was typed.
    spellings = (Spelling("login/{username...}", str.lower, keeps_typed=True), Spelling("groups/{name...}", str.lower))
    names_ignore_case = True
    importer = "conclave.methods.okta.importing:OktaImporter"
    calls_outside = True

    @operation("login/{username...}", update=Credentials, authenticated=False)
    async def login(self, ctx: MountContext, username: str, body: Credentials) -> Response:
        """Log in with a name, a password, and a one-time code or a push to Okta Verify."""
        config = _configured(ctx)
        check_origin(ctx, config.parameters)
        _check_credentials(username, body.password)
        factors.check_fields(body)
        api = _api(ctx, config)
        first = await api.authenticate(username, body.password)
        transaction = await _past_warning(ctx, api, first)
        if transaction.status == "MFA_REQUIRED" and not config.bypass_okta_mfa:
            transaction = await _past_warning(ctx, api, await factors.verify(ctx, api, transaction, body))
        _check_status(config, transaction, is_factor_needed=not config.bypass_okta_mfa)
        okta_groups = await _okta_groups(ctx, config, api, transaction)
        # `login` is Okta's own name for the user, which may differ from the typed one. Not every response has it.
        account = first.login or transaction.login or username
        groups, policies = groups_and_policies(ctx.storage, username, okta_groups, account)

        def confirm(storage: Storage) -> None:
            # The core calls this before it issues the token. The settings may have changed while the login waited for Okta.
            check_unchanged(storage, "config", config)
            check_current((groups, policies), groups_and_policies(storage, username, okta_groups, account))

        # Okta accepts several names for one user, and `users/` may have entries for the others. Names, groups and policies
        # that are only "possible" grant nothing, but can restrict the login; see `Login`.
        possible_groups, possible_policies = await of_other_names(ctx.storage, username, account)
        login = Login(
            alias_name=account,
            display_name=username,
            parameters=with_policies(config.parameters, policies),
            metadata={"policies": ",".join(policies), "username": username},
            alias_metadata={},
            confirm=confirm,
            groups=groups,
            evidence=body.password,  # `renewal` sends it to Okta again.
            account_names=[username, account],
            possible_names=[account.partition("@")[0]],  # Okta accepts this short name unless two users have it.
            possible_groups=possible_groups,
            possible_policies=possible_policies,
        )
        return Response(login=login)

    # This read writes nothing. `writes=True` sends it to the leader, where the login waits and has the number in memory.
    @operation("verify/{nonce...}", read=True, writes=True, authenticated=False)
    def read_challenge(self, ctx: MountContext, nonce: str) -> Response:
        """Return the number to tap in Okta Verify, while the login with this nonce waits."""
        number = or_not_found(pushes_of(ctx).numbers.get(nonce))
        return Response({"correct_answer": number})

    async def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Check the password again, and return the current token parameters and groups."""
        config = _configured(ctx)
        username = token.metadata["username"]
        _check_credentials(username, token.evidence)
        api = _api(ctx, config)
        transaction = await _past_warning(ctx, api, await api.authenticate(username, token.evidence))
        _check_status(config, transaction, is_factor_needed=False)
        okta_groups = await _okta_groups(ctx, config, api, transaction)
        groups, policies = groups_and_policies(ctx.storage, username, okta_groups, transaction.login)
        parameters = with_policies(config.parameters, policies)
        check_same_policies(token, parameters)
        return ParametersWithGroups(**structs.asdict(parameters), groups=groups)

    # For policies, the first write of `config` is a `create`, and later ones are an `update`.
    exists = exists_in(setting="config")

    @operation("config", update=WriteConfig)
    def write_config(self, ctx: MountContext, body: WriteConfig) -> Response:
        """Create or change the configuration."""
        config = changed(ctx.storage.get("config", Config) or Config(), body)
        ctx.storage.put("config", config)
        health_of(ctx, self.type).forget(OktaApi.PROVIDER)
        return Response(warnings=[_BYPASS_WARNING] if config.bypass_okta_mfa else [])

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without the API token."""
        config = or_not_found(ctx.storage.get("config", Config))
        return Response(described(config), warnings=[_BYPASS_WARNING] if config.bypass_okta_mfa else [])


async def _past_warning(ctx: Context, api: OktaApi, transaction: Transaction) -> Transaction:
    """If Okta warns that the password expires soon, tell the client, and return the transaction after skipping that warning.

    Okta may then still ask for a second factor, or for its enrollment.
    """
    if transaction.status != "PASSWORD_WARN":
        return transaction
    ctx.warn("Your Okta password expires soon; change it.")
    return await api.skip(transaction) if "skip" in transaction.links else transaction


def _check_status(config: Config, transaction: Transaction, *, is_factor_needed: bool) -> None:
    """Reject all but the known good states. A locked or expired account gets the message of a wrong password."""
    match transaction.status:
        case "SUCCESS" | "PASSWORD_WARN":
            pass
        case "MFA_REQUIRED" if not is_factor_needed:
            pass
        case "MFA_ENROLL" if config.bypass_okta_mfa:
            pass
        case "MFA_ENROLL" | "MFA_ENROLL_ACTIVATE":
            raise InvalidRequest(f"{FAILED}: you must complete MFA enrollment to continue")
        case _:
            raise InvalidCredentials(FAILED)


async def _okta_groups(ctx: Context, config: Config, api: OktaApi, transaction: Transaction) -> list[str]:
    if not config.api_token:
        return []
    groups = await api.groups(transaction)
    if not groups:
        ctx.warn("no Okta groups found; only policies from locally-defined groups available")
    return groups


def _check_credentials(username: str, password: str) -> None:
    # Okta ignores spaces around a name. So " alice" would log in as alice, but miss her entry in `users/`.
    if not 0 < len(username) <= NAME_CHARACTERS_MAX or username != username.strip() or not username.isprintable():
        raise InvalidRequest(f"a username has 1 to {NAME_CHARACTERS_MAX} printable characters, and no spaces around it")
    if not 0 < len(password) <= PASSWORD_CHARACTERS_MAX:
        raise InvalidRequest(f"a password has 1 to {PASSWORD_CHARACTERS_MAX} characters")


def _api(ctx: MountContext, config: Config) -> OktaApi:
    client = ctx.resource("api", HttpSettings(config.address), HttpClient)
    return OktaApi(client, health_of(ctx, Okta.type), config.api_token, ctx.headers.get("x-forwarded-for", ()))


def _configured(ctx: Context) -> Config:
    config = ctx.storage.recall("config", Config)
    if config is None:
        raise InvalidRequest("Okta auth method not configured")
    return config
