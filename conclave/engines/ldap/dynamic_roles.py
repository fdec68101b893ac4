"""Dynamic roles: entries that are created for a lease, and deleted with it.

A role has three LDIF templates, each of which gives a list of changes. The *creation* adds the entries, the *deletion*
removes them, and the *rollback* runs after a failed creation. If an entry is already gone, its deletion is a success. An
entry that cannot be deleted loses its password.

A revocation applies the role's current deletion. The lease also keeps the deletion from the time of its creation, in case the
role is gone, or has changed so that it no longer finds the entries. `ownership.py` keeps both deletions from removing what a
lease has not created.

A creation can stop halfway, for example at a failover. So it keeps an *undoing* in storage: the part of the rollback and
the deletion that concerns the changes so far. A change is *unchecked* if no search could prove that its entry or value was
absent before. `_create_entries` explains why that matters.

A `Claim` record has two uses. At `undo_path`, it holds the undoing, and no lease id. At one of `owner_paths`, it names the
last lease that added an entry or value, so that the revocation of an earlier lease *spares* that entry or value.
"""

import binascii
import hashlib
from base64 import b64decode
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct
from msgspec.structs import asdict, replace

from conclave.engines.ldap.config import Config, configured, engine_session, failure, new_password
from conclave.engines.ldap.ldif import LdifError, parse_ldif
from conclave.engines.ldap.names import checked
from conclave.engines.ldap.ownership import Claim, check_absent, limited_to, owner_paths, single_changes, undo_path
from conclave.providers.ldap.sessions import TARGET, Session
from conclave.providers.ldap.settings import PASSWORD_CHARACTERS
from conclave.sdk import (
    MULTILINE,
    PASSWORD_POLICY_NAME,
    Collection,
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Later,
    Lease,
    MountContext,
    Page,
    RequestError,
    Response,
    Step,
    common,
    hints,
    keeps_omitted,
    list_names,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.connectors.ldap_client import DirectoryRejection, EntryChange, dn_value
from conclave.sdk.connectors.locks import locked
from conclave.sdk.connectors.usernames import account_text
from conclave.sdk.crypto import hash_text, new_base62
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.fields.password_policies import advise_if_missing
from conclave.sdk.formats import NANOSECONDS, Seconds, rfc3339
from conclave.sdk.root_credentials.own_account import own_account_error

NAME_TEMPLATE: Final = "v_{{.DisplayName}}_{{.RoleName}}_{{random 10}}_{{unix_time}}"
PASSWORD_TRIES_MAX: Final = 100
GONE: Final[Mapping[str, frozenset[int]]] = {
    "add": frozenset({68}),  # entryAlreadyExists
    "delete": frozenset({32}),  # noSuchObject
    "modify": frozenset({16, 20, 32}),  # noSuchAttribute, attributeOrValueExists, noSuchObject
    "rename": frozenset({32}),
}
"""By kind of change, the result codes (RFC 4511, appendix A) that say that an earlier attempt has done it."""
REPORTED_ROLES: Final = roles_in("role/")


class Role(Struct, frozen=True, array_like=True):
    """A role, as it is stored. New fields come last, with defaults."""

    creation_ldif: str = ""
    deletion_ldif: str = ""
    rollback_ldif: str = ""
    username_template: str = ""
    default_ttl: int = 0
    max_ttl: int = 0
    password_policy: str = ""


ROLES: Final = Collection("role/{name...}", "role", Role, checked)


@common("creation_ldif", "deletion_ldif", "default_ttl", "max_ttl")
@keeps_omitted
class WriteRole(Struct):
    """The fields of a role; those that are not sent stay as they are."""

    creation_ldif: Annotated[
        str | None,
        Meta(description="Required for a new role. An LDIF template that creates the entries, plain or in Base64."),
        MULTILINE,
    ] = None
    deletion_ldif: Annotated[
        str | None, Meta(description="Required for a new role. An LDIF template that deletes the entries."), MULTILINE
    ] = None
    rollback_ldif: Annotated[
        str | None, Meta(description="An LDIF template that undoes a failed creation."), MULTILINE
    ] = None
    username_template: Annotated[
        str | None,
        Meta(
            description="A template for the users' names, with `.DisplayName` and `.RoleName`. By default, names start "
            "with `v_`."
        ),
    ] = None
    default_ttl: Annotated[Seconds | None, Meta(description="Lifetime of the entries; 0 for the mount's default.")] = (
        None
    )
    max_ttl: Annotated[
        Seconds | None, Meta(description="Maximum lifetime with renewals; 0 for the mount's maximum.")
    ] = None
    password_policy: Annotated[
        str | None,
        Meta(description="The password policy; that of `config` by default."),
        PASSWORD_POLICY_NAME,
    ] = None


class TemplateData(Struct, frozen=True, array_like=True):
    """The values that LDIF templates are filled with. New fields come last, with defaults."""

    username: str
    password: str
    display_name: str
    role: str
    issued_ns: int
    expires_ns: int
    seed: bytes  # random; it determines the random letters in the templates, and the path of the undoing
    escapes_names: bool = True  # Vault does not escape them in DNs

    def changes(self, template: str) -> list[EntryChange]:
        """Return what an LDIF template says for this user.

        Raises:
            InvalidRequest: the template is invalid, or produces no LDIF.
        """
        names = (self.username, self.display_name, self.role)
        # A name such as "a,b" must be escaped in a DN, but not in other values. So the template is filled twice, and the
        # parser takes the DNs from `escaped`.
        text = self._text(template, escape=str)
        needs_escapes = self.escapes_names and any(dn_value(each) != each for each in names)
        escaped = self._text(template, escape=dn_value) if needs_escapes else text
        try:
            return parse_ldif(text, escaped)
        except LdifError as error:
            raise InvalidRequest(f"LDIF is invalid: {error}") from None

    def _text(self, template: str, escape: Callable[[str], str]) -> str:
        fields: dict[str, str | int] = {
            "Username": escape(self.username),
            "Password": self.password,
            "DisplayName": escape(self.display_name),
            "RoleName": escape(self.role),
            "IssueTime": rfc3339(self.issued_ns // NANOSECONDS * NANOSECONDS),
            "IssueTimeSeconds": self.issued_ns // NANOSECONDS,
            "ExpirationTime": rfc3339(self.expires_ns // NANOSECONDS * NANOSECONDS),
            "ExpirationTimeSeconds": self.expires_ns // NANOSECONDS,
        }
        if not self.password:  # A lease does not keep the password, and an empty text must not take its place.
            del fields["Password"]
        numbers = count()

        def random(length: int) -> bytes:
            """Use the same random letters in each template of a lease, so that the deletion finds the created entries."""
            return hashlib.shake_256(self.seed + next(numbers).to_bytes(8, "big")).digest(length)

        return account_text(template, fields, self.issued_ns, random, {"utf16le": _utf16le})


class DynamicLease(Struct, frozen=True, array_like=True, tag="made"):
    """The data of a lease. New fields come last, with defaults.

    Attributes:
        deletion: the changes that the role's `deletion_ldif` gave when the entries were created.
        deletion_hash: of that template; it shows whether the role's template has changed since.
        subject: the values for filling a changed template, without the password; None in the leases of older programs.
    """

    role: str
    deletion: list[EntryChange]
    deletion_hash: str = ""
    subject: TemplateData | None = None


class DynamicRoleOperations(Engine):
    @operation("role/{name...}", update=WriteRole)
    def write_role(self, ctx: MountContext, name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        path = ROLES.path(name)
        sent = {field: value for field, value in asdict(body).items() if value is not None}
        for field in ("creation_ldif", "deletion_ldif", "rollback_ldif"):
            if field in sent:
                sent[field] = _without_base64(sent[field])
        role = replace(ctx.storage.get(path, Role) or Role(), **sent)
        check_role(ctx, role)
        advise_if_missing(ctx, body.password_policy)
        ctx.storage.put(path, role)
        return Response()

    @operation("role/{name...}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = or_not_found(ROLES.get(ctx, name))
        return Response(
            {field: value for field, value in sorted(asdict(role).items()) if value or field != "password_policy"}
        )

    delete_role = ROLES.deleter("Delete a role. Its entries stay until their leases expire or are revoked.")
    list_roles = ROLES.lister("List the roles.")

    @operation("role/{path...}", list=Page)
    def list_roles_below(self, ctx: Context, path: str, body: Page) -> Response | Later:
        """List the roles below a path."""
        return list_names(ctx.storage, f"role/{path.lower()}", body)

    # Clients send a read, but it creates entries and a lease. `writes` makes it run on the leader.
    @operation("creds/{name...}", read=True, writes=True)
    @hints(title="Generate credentials", belongs_to="role")
    async def credentials(self, ctx: MountContext, name: str) -> Step:
        """Create a user with the role's `creation_ldif`, and return its credentials."""
        name = checked(name)
        role = or_not_found(ctx.storage.get(f"role/{name}", Role))
        ctx.note_use(REPORTED_ROLES, name)
        config = configured(ctx)
        subject = _subject(ctx, role, name, _writable_password(ctx, config, role))
        creation = subject.changes(role.creation_ldif)
        deletion = subject.changes(role.deletion_ldif)
        rollback = subject.changes(role.rollback_ldif) if role.rollback_ldif else []
        # No template may touch the account with which the engine itself logs in.
        if any(config.is_own(subject.username, change.dn) for change in (*creation, *deletion, *rollback)):
            raise own_account_error("creation_ldif, deletion_ldif or rollback_ldif")
        leased = DynamicLease(name, deletion, deletion_hash(role.deletion_ldif), replace(subject, password=""))
        # One storage path for each entry and value that the creation adds. The paths are also the names of their locks.
        owned = owner_paths(creation, "add")
        async with (
            locked(ctx, [undo_path(subject.seed), *owned], "the entry"),
            engine_session(ctx, subject.password) as session,
        ):
            try:
                # This raises if such an entry or value exists. It returns the indexes of the unchecked changes.
                unchecked = await check_absent(session, creation, subject.password)
                # The lease must not begin without an undoing, or its revocation would apply the whole deletion.
                is_first_change_checked = 0 not in unchecked
                await _store_undoing(ctx, role, subject, creation[:1] if is_first_change_checked else [])
                lease = await ctx.begin_lease(
                    leased, ttl_seconds=role.default_ttl, max_ttl_seconds=role.max_ttl, target=TARGET
                )
                # The templates get the lease's real expiry in place of the estimate.
                subject = replace(subject, expires_ns=ctx.to_wall(lease.expires_ns))
                names = await _create_entries(ctx, session, role, subject, unchecked)
            except DirectoryRejection as rejection:
                raise DirectoryRejection(f"failed to create user: {rejection}", rejection.code) from None

        def respond(step: MountContext) -> Response:
            # The lock is released by now. But nothing is awaited in between, so this runs before another request gets it.
            step.storage.delete(undo_path(subject.seed))
            # Claim the entries and values that the creation has added and that the deletion will remove.
            for path in sorted(owned & owner_paths(deletion, "delete")):
                step.storage.put(path, Claim(lease_id=lease.lease_id, issued_ns=step.now_ns))
            data = {"distinguished_names": names, "password": subject.password, "username": subject.username}
            return Response(data, lease=lease)

        return respond


async def _create_entries(
    ctx: MountContext, session: Session, role: Role, subject: TemplateData, unchecked: Container[int]
) -> list[str]:
    """Apply a role's creation, and return its DNs.

    If the response to "add cn=alice" is lost, the entry may exist or not. Whether a revocation may delete it depends on
    the search before the creation:

    * A checked change: the entry was absent, so it can only be this lease's. The undoing is stored before the change is
      sent. For the first change, the caller has done that.
    * An unchecked change: the entry may be someone else's. The undoing is stored only after the directory has confirmed
      the change.

    Args:
        unchecked: the indexes of the unchecked changes in the creation.
    """
    creation = subject.changes(role.creation_ldif)
    for index, change in enumerate(creation):
        earlier_changes = creation[:index]
        with_this_change = creation[: index + 1]
        is_checked = index not in unchecked
        if is_checked and earlier_changes:
            await _store_undoing(ctx, role, subject, with_this_change)
        try:
            await session.change(change)
        except NotSent:
            await _store_undoing(ctx, role, subject, earlier_changes)
            raise
        except DirectoryRejection as rejection:
            rollback_failures = await _undo(ctx, session, role, subject, earlier_changes)
            if rollback_failures:
                text = f"{rejection}; failed to roll back: {rollback_failures[0].rejection}"
                raise DirectoryRejection(text, rejection.code) from None
            raise
        if not is_checked:
            await _store_undoing(ctx, role, subject, with_this_change)
    return [change.dn for change in creation]


async def _undo(
    ctx: MountContext, session: Session, role: Role, subject: TemplateData, done: list[EntryChange]
) -> list[_Failure]:
    """Apply the rollback and then the deletion for the changes that were done, and return the rollback's failures.

    If the deletion fails, the undoing stays, and the lease's revocation tries again.
    """
    undoing = await _store_undoing(ctx, role, subject, done)
    rollback = await _apply_all(session, undoing.rollback)
    deletion = await _apply_all(session, undoing.deletion)
    if not deletion.failures:
        await _store_undoing(ctx, role, subject, [])
    return rollback.failures


async def _store_undoing(ctx: MountContext, role: Role, subject: TemplateData, sent: list[EntryChange]) -> Claim:
    """Store what the lease's revocation has to undo if the request ends after these changes."""
    rollback = subject.changes(role.rollback_ldif) if role.rollback_ldif else []
    # `limited_to` keeps the part that concerns the sent changes. If none was sent, the undoing is stored, but is empty.
    undoing = Claim(
        lease_id="",
        issued_ns=ctx.now_ns,
        deletion=limited_to(sent, subject.changes(role.deletion_ldif)),
        rollback=limited_to(sent, rollback),
    )
    await ctx.atomically(lambda step: step.storage.put(undo_path(subject.seed), undoing))
    return undoing


async def revoke_entries(ctx: MountContext, lease: HeldLease, leased: DynamicLease) -> Step:
    """Delete the entries and values that belong to a lease."""
    paths = owner_paths(leased.deletion, "delete")
    if leased.subject is not None and leased.subject.seed:
        undo = undo_path(leased.subject.seed)
    else:  # An imported lease has no seed, nor has that of an older program.
        undo = undo_path(lease.id.encode())
    async with locked(ctx, [undo, *paths], "the entry"):
        claims = _claims_at(ctx, paths)
        spared = {path for path, claim in claims.items() if _is_of_later_lease(claim, lease)}
        if undoing := ctx.storage.get(undo, Claim):  # The creation has not finished.
            await _delete_entries(ctx, undoing.deletion, spared, rollback=undoing.rollback)
        else:
            await _delete_entries(ctx, leased.deletion, spared, current=_changed_deletion(ctx, leased))

    # This deletes the lease's own claims. An undoing stays until the engine's `sweep` removes it.
    def release(step: MountContext) -> Response:
        for path in claims:
            claim = step.storage.get(path, Claim)
            if claim is not None and claim.lease_id == lease.id:
                step.storage.delete(path)
        return Response()

    return release


def _claims_at(ctx: Context, paths: Iterable[str]) -> dict[str, Claim]:
    claims = {}
    for path in sorted(paths):
        claim = ctx.storage.get(path, Claim)
        if claim is not None:
            claims[path] = claim
    return claims


def _is_of_later_lease(claim: Claim, lease: HeldLease) -> bool:
    return claim.lease_id != lease.id and claim.issued_ns >= lease.issued_ns


def _changed_deletion(ctx: Context, leased: DynamicLease) -> list[EntryChange]:
    """Return the role's current deletion, if it differs from that of the lease."""
    role = ctx.storage.get(f"role/{leased.role}", Role)
    if role is not None and leased.subject is not None and deletion_hash(role.deletion_ldif) != leased.deletion_hash:
        with suppress(InvalidRequest):  # it cannot be filled for this user
            return leased.subject.changes(role.deletion_ldif)
    return []


async def _delete_entries(
    ctx: MountContext,
    deletion: Sequence[EntryChange],
    spared: Container[str],
    *,
    current: Sequence[EntryChange] = (),
    rollback: Sequence[EntryChange] = (),
) -> None:
    """Remove a lease's entries and values. An entry that the directory refuses to delete loses its password.

    The role may have changed since the lease began. If its new deletion looks in `ou=new`, but the entry is in `ou=old`,
    that deletion finds nothing, and the lease's own deletion must do the work.

    Args:
        deletion: the lease's own deletion, or that of its undoing.
        spared: the owner paths of the entries and values that belong to a later lease.
        current: the role's deletion, if it has changed. It runs before `deletion`.
        rollback: of an unfinished creation. It runs first, and its rejections are ignored.

    Raises:
        DirectoryRejection: the first rejection of `current`. A rejection of `deletion` counts only if `current` has had
            no effect: none of its changes was done or rejected.
    """
    if not (deletion or rollback):
        return
    unknown_password = new_base62(ctx.random, PASSWORD_CHARACTERS)
    async with engine_session(ctx, unknown_password) as session:
        await _apply_all(session, rollback, spared)
        by_role = await _apply_all(session, current, spared)
        if current and by_role.done == by_role.tried:  # The role's deletion has found and removed everything.
            return
        by_lease = await _apply_all(session, deletion, spared)
        for change, _ in (*by_role.failures, *by_lease.failures):
            if change.kind == "delete":
                with suppress(DirectoryRejection):
                    removal = configured(ctx).password_removal(change.dn, unknown_password)
                    await session.change(removal, is_idempotent=True)
        if by_role.failures:
            raise by_role.failures[0].rejection
        if by_lease.failures and not by_role.done:
            raise by_lease.failures[0].rejection


def deletion_hash(ldif: str) -> str:
    return hash_text(ldif, "ldap deletion")


def renewed(ctx: MountContext, lease: HeldLease, leased: DynamicLease) -> Lease:
    """Return the lease, renewed by the role's current settings."""
    role = ctx.storage.get(f"role/{leased.role}", Role)
    if role is None:
        raise InvalidRequest("unable to renew: role does not exist")
    return ctx.renewed(lease, ttl_seconds=role.default_ttl, max_ttl_seconds=role.max_ttl)


class _Failure(NamedTuple):
    change: EntryChange
    rejection: DirectoryRejection


class _Applied(NamedTuple):
    """The result of `_apply_all`. A tried change that is neither done nor a failure has found nothing to do (`GONE`)."""

    tried: int
    done: int
    failures: list[_Failure]


async def _apply_all(session: Session, changes: Iterable[EntryChange], spared: Container[str] = ()) -> _Applied:
    """Do as many of the changes as possible; a change that is already done is no failure."""
    tried = 0
    done = 0
    failures = []
    for change in single_changes(changes, spared):
        tried += 1
        try:
            await session.change(change, is_idempotent=True)
            done += 1
        except DirectoryRejection as rejection:
            if rejection.code not in GONE[change.kind]:
                failures.append(_Failure(change, rejection))
    return _Applied(tried, done, failures)


def _subject(ctx: Context, role: Role, name: str, password: str) -> TemplateData:
    """Return the values for a new user of the role `name`. The expiry is an estimate until the lease has begun."""
    display_name = ctx.token.display_name if ctx.token else ""
    fields = {"DisplayName": display_name, "RoleName": name}
    username = account_text(role.username_template or NAME_TEMPLATE, fields, ctx.wall_ns, ctx.random)
    if not username.strip() or not (username + display_name).isprintable():
        raise InvalidRequest("failed to generate username: the name is empty, or has characters that cannot be printed")
    seconds = min(role.default_ttl or ctx.mount.default_lease_ttl_seconds, ctx.mount.max_lease_ttl_seconds)
    expires_ns = ctx.wall_ns + seconds * NANOSECONDS
    return TemplateData(
        username=username,
        password=password,
        display_name=display_name,
        role=name,
        issued_ns=ctx.wall_ns,
        expires_ns=expires_ns,
        seed=ctx.random(32),
    )


def _writable_password(ctx: MountContext, config: Config, role: Role) -> str:
    """Return a password that LDIF can hold unchanged: one that begins with a space or a colon would be changed."""
    for _ in range(PASSWORD_TRIES_MAX):
        password = new_password(ctx, config, role.password_policy)
        if password[0] not in " :<" and not password.endswith(" "):
            return password
    raise InvalidRequest(
        "the password policy generates passwords that LDIF cannot hold: they begin with a space, ':' or '<'"
    )


def check_role(ctx: Context, role: Role) -> None:
    """Check that templates can be filled, and produce LDIF."""
    for field in ("creation_ldif", "deletion_ldif"):
        if not getattr(role, field):
            raise failure(f"missing {field}")
    try:
        subject = _subject(ctx, role, name="role", password="password")  # noqa: S106  # a sample for the templates
    except RequestError as error:
        raise failure(f"invalid username_template: {error}") from None
    for field in ("creation_ldif", "deletion_ldif", "rollback_ldif"):
        try:
            if text := getattr(role, field):
                subject.changes(text)
        except RequestError as error:
            raise failure(f"invalid {field}: {error}") from None


def _without_base64(text: str) -> str:
    """Return a string, decoded if it is Base64; LDIF itself has colons, so it never is."""
    try:
        return b64decode("".join(text.split()), validate=True).decode()
    except binascii.Error, ValueError:
        return text


def _utf16le(text: str) -> str:
    return text.encode("utf-16-le").decode(errors="surrogateescape")
