"""The operations of the cert auth method.

A client logs in with the certificate of its TLS connection. A role (`roles.py`) says which certificates it accepts, and may
require that an OCSP responder confirms that the certificate is not revoked.

A login that names no role tries all roles, which can take too long for the event loop. So `_search` is a generator that
yields None after each small piece of work, a *step*. `login` runs the first `STEPS_AT_ONCE` steps itself. If they find a role
that needs no OCSP, a standby or worker can prepare the login. Otherwise a coroutine continues the same generator, and lets
other requests run in between.
"""

import itertools
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct, structs

from conclave.methods.cert import chains
from conclave.methods.cert.responders import CacheSettings, Responders, Unverifiable
from conclave.methods.cert.revocation_lists import RevocationList, RevocationListOperations, is_revoked
from conclave.methods.cert.roles import Role, WriteRole, changed, ocsp_authorities
from conclave.sdk import (
    Collection,
    Context,
    InvalidRequest,
    IssuedToken,
    Later,
    Login,
    MountContext,
    Records,
    RequestError,
    Response,
    Spelling,
    Storage,
    TokenParameters,
    Unavailable,
    keeps_omitted,
    operation,
)
from conclave.sdk.auth.checks import check_origin, check_same_policies, check_unchanged, overwritten, shown_fields
from conclave.sdk.auth.deletions import Deletion, delete_with_tokens
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.fields.bodies import decode_fields
from conclave.sdk.listing import all_paths
from conclave.sdk.x509 import Certificate

ROLES_MAX: Final = 4096
"""Limit of the roles of a mount: a login without a role's name tries them all."""
STEPS_AT_ONCE: Final = 256
"""A longer search continues in a coroutine, like one that needs OCSP. Only the leader runs those."""
STEPS_PER_ROLE: Final = 16
"""Reading a role and verifying the client's chain against it counts as this many steps."""
CACHE_MAX: Final = 100_000
OCSP_CACHE_DEFAULT: Final = 100
BY_KEY_IDS: Final = "key ids"
"""The `evidence` of a token that was imported from Vault.

A token's evidence is normally a hash that identifies the certificate of its login, for comparison at a renewal. Vault does
not keep that certificate, so the renewal of an imported token compares the key ids in its metadata.
"""
_UNTRUSTED: Final = "invalid certificate or no client certificate supplied"
_NO_MATCH: Final = "no chain matching all constraints could be found for this login certificate"
ROLES: Final = Collection("certs/{name}", "cert", Role, str.lower)


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration, with the names of the API. New fields come last, with defaults."""

    disable_binding: bool = False
    enable_identity_alias_metadata: bool = False
    ocsp_cache_size: int = OCSP_CACHE_DEFAULT
    enable_metadata_on_failures: bool = False
    role_cache_size: int = 0
    has_default_cache: bool = False  # whether a read shows `ocsp_cache_size` as 0


@keeps_omitted
class WriteConfig(Struct):
    """The fields of `config`; missing ones stay unchanged."""

    disable_binding: Annotated[
        bool | None, Meta(description="Whether tokens can be renewed without the certificate of their login.")
    ] = None
    enable_identity_alias_metadata: Annotated[
        bool | None, Meta(description="Whether the entity's alias gets the metadata of the token.")
    ] = None
    ocsp_cache_size: Annotated[
        int | None, Meta(description="Number of cached OCSP responses; 100 by default. 0 also means 100.")
    ] = None
    enable_metadata_on_failures: Annotated[
        bool | None, Meta(description="Whether a rejected login returns the metadata of the client's certificate.")
    ] = None
    role_cache_size: Annotated[int | None, Meta(description="Only stored: roles have no cache of their own.")] = None


class CertificateLogin(Struct):
    name: Annotated[str, Meta(description="The role; by default the first that accepts the certificate.")] = ""


class _Match(NamedTuple):
    name: str
    role: Role
    chain: Sequence[Certificate]


class Cert(RevocationListOperations):
    """Login with TLS client certificates."""

    type = "cert"
    # `sdk/engine/base.py` explains each of these declarations. Roles are at `certs/` in the API, and at `cert/` in storage.
    #
    # A role can be read in a loaded snapshot, and copied from there to the live state.
    recoverable = (Recoverable("certs/{name}"),)
    # A restore reports the roles whose former certificates it trusts again, and the revocations that it loses.
    compared = (
        Compared(Loss.OLD_LOGINS, "cert/", Role, lambda role: [role.certificate], lambda name, _: f"certs/{name}"),
        Compared(Loss.REVOKED_CERTIFICATES, "crls/", RevocationList, lambda crl: crl.serials.split()),
    )
    # A CRL's name is turned to lower case before policies see the path. `ROLES` does the same for a role's name.
    spellings = (Spelling("crls/{name}", str.lower),)
    # `sys/reports` includes the roles.
    reported = (roles_in("cert/", area="certs/", is_lower_case=True),)
    importer = "conclave.methods.cert.importing:CertImporter"
    # It calls external systems for revocations, but changes nothing there. So `pause_jobs` stops none of its requests.
    calls_outside = True
    libraries = ()  # The HTTP client is not imported in advance, because few mounts fetch revocations.
    only_reads_outside = True
    reads_certificates = True  # Listeners then provide `Request.client_certificates`.
    has_roles = True  # Quotas can name a role; see `login_role`.
    # A worker or standby may run this handler, so it must have no effect outside its transaction.
    preparable = frozenset({"login"})

    @operation("login", update=CertificateLogin, authenticated=False)
    def login(self, ctx: MountContext, body: CertificateLogin) -> Response | Later:
        """Log in with the client certificate of the connection."""
        search = _search(ctx, body.name.lower())
        with _naming_certificate(ctx):
            # The first role that accepts the certificate; None if these steps have not found one.
            match = next(filter(None, itertools.islice(search, STEPS_AT_ONCE)), None)
            if match is not None and not match.role.ocsp_enabled:
                return _login(ctx, match)
        # A match has already left the generator, so it is put in front again, for its OCSP check.
        return _login_later(ctx, itertools.chain([match], search))

    def login_role(self, ctx: Context, path: str) -> str:
        """Return the role that a login names, for rate limits. Without one, a role's limit applies once it is found."""
        if path != "login":
            return ""
        body, _ = decode_fields(CertificateLogin, ctx.request)
        return body.name

    async def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Check the client's certificate again, and return the role's current token parameters."""
        name = token.metadata["cert_name"]
        role = ctx.storage.recall(ROLES.path(name), Role)
        if role is None:
            raise InvalidRequest(f"role {name} does not exist during renewal")
        if not _config(ctx).disable_binding:
            match = await _match(ctx, _search(ctx, name))
            if not _is_of_login(match.chain[0], token):
                raise InvalidRequest("client identity during renewal not matching client identity used during login")
        check_same_policies(token, role.parameters)
        return role.parameters

    @operation("config", update=WriteConfig)
    def write_config(self, ctx: Context, body: WriteConfig) -> Response:
        """Change the configuration."""
        config = overwritten(_config(ctx), body)
        if config.ocsp_cache_size and not 2 <= config.ocsp_cache_size <= CACHE_MAX:
            raise InvalidRequest(f"invalid cache size, must be >= 2 and <= {CACHE_MAX}")
        if not -1 <= config.role_cache_size <= CACHE_MAX:
            raise InvalidRequest(f"invalid role cache size, must be >= -1 and <= {CACHE_MAX}")
        if body.ocsp_cache_size is not None:
            size = body.ocsp_cache_size
            # A size of 0 is stored as the default size, with a flag that lets a read show the 0 again.
            config = structs.replace(config, ocsp_cache_size=size or OCSP_CACHE_DEFAULT, has_default_cache=not size)
        ctx.storage.put("config", config)
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration."""
        fields = structs.asdict(_config(ctx))
        if fields.pop("has_default_cache"):
            fields["ocsp_cache_size"] = 0
        return Response(fields)

    @operation("certs/{name}", update=WriteRole)
    def write_role(self, ctx: MountContext, name: str, body: WriteRole) -> Response:
        """Create or change a role: trusted certificates, constraints, and the settings of tokens."""
        before = ROLES.get(ctx, name)
        assert isinstance(ctx.storage, Records), "engines get this type"
        if before is None and ctx.storage.directory.count(ROLES.directory, limit=ROLES_MAX) >= ROLES_MAX:
            raise InvalidRequest(f"a mount has at most {ROLES_MAX} roles")
        role = changed(before or Role(), body, name.lower())
        if role.ocsp_ca_certificates and not ocsp_authorities(role):
            ctx.advise("ocsp_ca_certificates has no effect: it contains no certificate in PEM form")
        ctx.storage.put(ROLES.path(name), role)
        health_of(ctx, self.type).forget(_responder_of(name))
        return Response()

    read_role = ROLES.reader("Return a role.", shown_fields)

    @operation("certs/{name}", delete=Deletion)
    def delete_role(self, ctx: MountContext, name: str, body: Deletion) -> Response:
        """Delete a role, and revoke its tokens."""
        delete_with_tokens(ctx, body, ROLES.path(name), "cert_name", name)
        health_of(ctx, self.type).forget(_responder_of(name))
        return Response()

    list_roles = ROLES.lister("List the roles.", title="Trusted certificates")


@contextmanager
def _naming_certificate(ctx: MountContext) -> Iterator[None]:
    """Add the certificate's metadata to a rejection, if the configuration says so."""
    try:
        yield
    except RequestError as error:
        if _config(ctx).enable_metadata_on_failures and ctx.request.client_certificates:
            error.data = chains.unproven_metadata(ctx.request.client_certificates[0])
        raise


async def _login_later(ctx: MountContext, search: Iterator[_Match | None]) -> Response:
    with _naming_certificate(ctx):
        return _login(ctx, await _match(ctx, search))


def _login(ctx: MountContext, match: _Match) -> Response:
    name, role, chain = match
    check_origin(ctx, role.parameters)
    metadata = chains.metadata(chain[0], role) | {"cert_name": name}
    if not metadata["common_name"]:
        raise InvalidRequest("missing name in alias: the certificate has no common name")

    # The login may wait, for OCSP or a second factor. So the step that creates the token calls this.
    def confirm(storage: Storage) -> None:
        check_unchanged(storage, ROLES.path(name), role)
        if is_revoked(storage, chain):
            raise InvalidRequest(_NO_MATCH)

    login = Login(
        alias_name=metadata["common_name"],
        display_name=role.display_name,
        parameters=role.parameters,
        metadata=metadata,
        alias_metadata=metadata if _config(ctx).enable_identity_alias_metadata else {},
        confirm=confirm,
        evidence=chains.identity(chain[0]),
        role=name,
    )
    return Response(login=login)


def _is_of_login(certificate: Certificate, token: IssuedToken) -> bool:
    """Tell whether this is the certificate with which a token has logged in, or a reissue of it."""
    if token.evidence != BY_KEY_IDS:
        return chains.identity(certificate) == token.evidence
    shown = chains.metadata(certificate, Role())  # Both ids may be empty, so the name counts, too.
    return all(shown[key] == token.metadata.get(key) for key in ("subject_key_id", "authority_key_id", "common_name"))


def _search(ctx: MountContext, wanted: str) -> Iterator[_Match | None]:
    """Yield the named role, or else each role, if it accepts the client's certificate apart from OCSP.

    Between the matches, it yields None at the end of each step, where the caller may pause.

    Raises:
        InvalidRequest: after the last role. The generator never ends otherwise, so a caller stops at the match it accepts.
    """
    presented = chains.presented(ctx.request.client_certificates, _now(ctx))
    rejection = _UNTRUSTED
    names = []
    for name in [wanted] if wanted else all_paths(ctx.storage, ROLES.directory):
        names.append(name)
        yield None
    for name in sorted(names):
        role = ctx.storage.recall(ROLES.path(name), Role) if "/" not in name else None
        if role is not None and (trusted := chains.trusted_chain(presented, role, _now(ctx))):
            rejection = _NO_MATCH
            meets_constraints = yield from chains.constraint_steps(trusted[0], role)
            if meets_constraints and not is_revoked(ctx.storage, trusted):
                yield _Match(name, role, trusted)
        yield from itertools.repeat(None, STEPS_PER_ROLE)
    raise InvalidRequest(rejection)


async def _match(ctx: MountContext, search: Iterator[_Match | None]) -> _Match:
    """Return the first role of a search that OCSP does not forbid. Other requests run between the steps."""
    problem = ""
    try:
        async for match in cooperatively(search, STEPS_AT_ONCE):
            if match is not None:
                problem = await _ocsp_problem(ctx, *match, _now(ctx)) if match.role.ocsp_enabled else ""
                if not problem:
                    return match
    except InvalidRequest:  # The search has no further role. If OCSP has forbidden one, the client learns the reason.
        if not problem:
            raise
    raise InvalidRequest(f"{_NO_MATCH}: {problem}")


def _now(ctx: Context) -> datetime:
    return datetime.fromtimestamp(ctx.wall_ns / 1e9, UTC)


async def _ocsp_problem(
    ctx: MountContext, name: str, role: Role, certificates: Sequence[Certificate], now: datetime
) -> str:
    """Return why OCSP forbids a login with the first of the certificates; empty if it does not."""
    responders = ctx.resource("responders", CacheSettings(_config(ctx).ocsp_cache_size), Responders)
    status = responders.cached(role, certificates[0], now)
    if status is None:
        try:
            with health_of(ctx, Cert.type).watching(_responder_of(name)):
                status = await responders.query(role, certificates, now)
        except Unverifiable:
            return "its OCSP status is unavailable: there is no valid response; the server's log has the reason"
        except Unavailable:
            if not seconds_left():  # Earlier roles may have used the time, so this does not show an outage.
                return "its OCSP status is unavailable: the request has no time left"
            # No responder can be reached. The status stays None, and the client is admitted only by `ocsp_fail_open`.
    # A known revocation still counts if the status is unknown now, so that `ocsp_fail_open` cannot admit the client.
    if status != "good" and responders.was_revoked(certificates[0]):
        status = "revoked"
    if status == "good":
        return ""
    if role.ocsp_fail_open and status != "revoked":
        return ""
    return f"its OCSP status is {status or 'unavailable'}"


def _config(ctx: Context) -> Config:
    return ctx.storage.recall("config", Config) or Config(has_default_cache=True)


def _responder_of(name: str) -> str:
    """Return the name under which `health_of` tracks the outages of a role's OCSP responders."""
    return f"OCSP responder of role {name.lower()}"
