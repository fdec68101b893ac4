"""The AppRole auth method: machines log in with a role id and, by default, a secret id.

No storage path has an id in clear: a role id is found by its hash, a secret id by its hash within its role. A secret id
itself is not stored. Its *accessor* is a second id, with which it can be listed and destroyed, but not used.

The secret ids of a role are stored under a random *role key*, so removing the role invalidates all of them at once. Their
records, and expired secret ids, are deleted in the background, by `sweep`. Names of roles are lower case.

The *lockout* blocks a role id after several failed logins. All machines of a role share that id, so one of them could lock
out the others. Therefore the lockout applies only to secret ids that could be guessed.

Storage: `role/<name>`, `role_id/<hash>` → name, `secret/<role key>/<hash>`, `accessor/<role key>/<accessor>` → hash,
`orphaned/<role key>` of a removed role. The hash of an imported secret id is the one that Vault has stored.
Source: Vault's API page "AppRole auth method"; messages and JSON recorded from a real server.
"""

import asyncio
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Annotated, Any, Final, override

import msgspec
from msgspec import Meta, Struct

from conclave.sdk import (
    Collection,
    Context,
    Engine,
    InvalidCredentials,
    InvalidRequest,
    IssuedToken,
    Later,
    Login,
    MountContext,
    NotFound,
    Page,
    Response,
    Spelling,
    Storage,
    TokenParameters,
    all_paths,
    common,
    confidential,
    exists_in,
    hints,
    ignored,
    keeps_omitted,
    list_names,
    older_name_of,
    operation,
    or_not_found,
)
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import check_unchanged
from conclave.sdk.auth.deletions import Deletion, delete_with_tokens
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.crypto import hash_text, hmac_sha256, new_uuid
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.recoverable import RoleId as StoredRoleId
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX, decode_fields
from conclave.sdk.fields.cidrs import are_within, check_cidrs, contains
from conclave.sdk.formats import NANOSECONDS, Seconds, clean_value, rfc3339
from conclave.sdk.names import DEFAULT

ID_CHARACTERS_MAX: Final = 4096
METADATA_MAX: Final = 64
"""Limit of metadata entries per secret id."""
METADATA_CHARACTERS_MAX: Final = 16_384
"""Limit of their total length, because each token of a login contains them."""
TIDIED_MAX: Final = 64
"""Secret ids examined by one step of tidying."""
_REJECTED: Final = "invalid role or secret ID"
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
_RANDOM_DIGITS_MIN: Final = 7
"""A UUID counts as random if it has this many different digits. Only one in a billion random UUIDs has fewer."""


# -- stored data --


class Role(Struct, array_like=True, frozen=True):
    """A stored role. New fields go last, with defaults."""

    role_id: str
    key: str  # for the storage path of its secret ids
    parameters: TokenParameters = TokenParameters()
    binds_secret_id: bool = True
    secret_id_bound_cidrs: list[str] = []
    secret_id_num_uses: int = 0
    secret_id_ttl_seconds: int = 0
    has_local_secret_ids: bool = False
    imported_hmac_key: str = ""  # of the secret ids that came from Vault or OpenBao

    @property
    def has_constraint(self) -> bool:
        """Whether a client needs more than the role id: a secret id, or an address in certain networks."""
        return self.binds_secret_id or bool(self.secret_id_bound_cidrs or self.parameters.bound_cidrs)


ROLES: Final = Collection("role/{role_name}", "role", Role, str.lower)


class SecretId(Struct, array_like=True, frozen=True):
    """The data of a secret id. New fields go last, with defaults."""

    accessor: str
    created_ns: int
    updated_ns: int
    expires_ns: int = 0  # 0: never
    ttl_seconds: int = 0
    uses_left: int = 0  # 0: unlimited
    metadata: dict[str, str] = {}
    bound_cidrs: list[str] = []
    token_bound_cidrs: list[str] = []
    granted_ns: int = 0  # the cluster's time when it was created or imported

    def is_expired(self, now_ns: int) -> bool:
        return 0 < self.expires_ns <= now_ns

    def has_ended(self, ctx: Context) -> bool:
        """Whether logins must reject it.

        Unlike `is_expired`, which decides its deletion, this also counts the time that the cluster's clock has missed, as
        in a paused machine. Only the wall clock shows that time, and it may be wrong; so nothing is deleted for it.
        """
        return self.expires_ns > 0 and ctx.has_ended(self.expires_ns, self.granted_ns)


def _role_keys(storage: Storage) -> Iterator[tuple[str, str]]:
    """Yield the key and the name of each role."""
    for name in all_paths(storage, "role/"):
        if role := storage.get(ROLES.path(name), Role):
            yield role.key, name


# -- fields --


@common("token_policies", "token_ttl", "token_max_ttl", "secret_id_ttl", "secret_id_num_uses")
@keeps_omitted
class WriteRole(TokenFields):
    """The fields of a role; missing ones stay unchanged."""

    role_id: Annotated[str, Meta(description="The role id; random by default."), confidential()] = ""
    bind_secret_id: Annotated[
        bool | None, Meta(description="Whether a login needs a secret id; `true` by default.")
    ] = None
    secret_id_bound_cidrs: Annotated[list[str] | None, Meta(description="Networks from which logins are allowed.")] = (
        None
    )
    bound_cidr_list: Annotated[list[str] | None, older_name_of("secret_id_bound_cidrs")] = None
    secret_id_num_uses: Annotated[int | None, Meta(description="Number of logins per secret id; 0: unlimited.")] = None
    secret_id_ttl: Annotated[
        Seconds | None, Meta(description="Lifetime of a secret id, up to the mount's maximum; 0: no expiry.")
    ] = None
    local_secret_ids: Annotated[bool | None, ignored("all nodes of the cluster know each secret id")] = None


class GenerateSecretId(Struct):
    metadata: Annotated[
        str, Meta(description="A JSON object of strings, sent as text; it becomes the tokens' metadata.")
    ] = ""
    cidr_list: Annotated[list[str], Meta(description="Networks from which the secret id can be used.")] = []
    token_bound_cidrs: Annotated[
        list[str], Meta(description="Networks from which its tokens can be used; the role's by default.")
    ] = []
    num_uses: Annotated[
        int | None, Meta(description="Number of logins, up to the role's limit; that limit by default.")
    ] = None
    ttl: Annotated[
        Seconds | None, Meta(description="The secret id's lifetime, up to the role's limit; that limit by default.")
    ] = None


class CustomSecretId(GenerateSecretId):
    """A secret id chosen by the client."""

    secret_id: Annotated[str, Meta(description="Required. The secret id.")] = ""


class WhichSecretId(Struct):
    secret_id: Annotated[str, Meta(description="Required. The secret id.")] = ""


class WhichAccessor(Struct):
    """A secret id by its accessor."""

    secret_id_accessor: Annotated[str, Meta(description="Required. The accessor.")] = ""


class RoleId(Struct):
    role_id: Annotated[str, Meta(description="Required. The role id.")] = ""


class Credentials(Struct):
    role_id: Annotated[str, Meta(description="Required. The role id.")] = ""
    secret_id: Annotated[str, Meta(description="The secret id; required if the role has `bind_secret_id`.")] = ""


# -- the method --


class AppRole(Engine):
    """Logins of machines, with a role id and a secret id."""

    type = "approle"
    # Creating or destroying a secret id only uses the mount. It does not stop a deletion of the mount that awaits approval.
    transient_writes = ("*secret-id", "*/destroy")
    # A role can be read in a snapshot, and copied back from there with its role id. The role id can be read there, too.
    recoverable = (Recoverable("role/{role_name}", role_id=StoredRoleId(ROLES.path, Role)),)
    snapshot_reads = ("role/{role_name}/role-id",)
    # A mount that is recovered from a snapshot does not get these directories, so it has no secret ids.
    leased = ("accessor/", "orphaned/", "secret/")
    # A restore reports the role ids and secret ids that it makes valid again.
    compared = (
        Compared(Loss.OLD_LOGINS, "role/", Role, values=lambda role: (role.role_id, role.key)),
        Compared(
            Loss.USED_SECRET_IDS,
            "secret/",
            SecretId,
            values=lambda secret: [(secret.accessor, secret.uses_left)],
            name=lambda role, secret: f"role/{role} ({secret.accessor})",
            expires_ns=lambda secret: secret.expires_ns,
            owners=_role_keys,
        ),
    )
    reported = (roles_in("role/", is_lower_case=True),)
    importer = "conclave.methods.approle.importing:AppRoleImporter"
    # The web interface does not offer the paths of single fields.
    unlisted = ("role/{role_name}/{field}",)
    # A worker or a standby may run these handlers, so they must have no effect outside their transaction.
    preparable = frozenset({"login", "renewal", "generate_secret_id", "set_secret_id"})
    has_roles = True
    spellings = (Spelling("role/{role_name}", str.lower),)
    # The core calls `sweep` for each record in this directory, about once a minute.
    swept = "secret/"

    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove an expired secret id, or one of a removed role."""
        _, role_key, hashed = path.split("/")
        is_orphaned = storage.exists(f"orphaned/{role_key}")
        secret = storage.get(path, SecretId)
        if secret is not None and (is_orphaned or secret.is_expired(now_ns)):
            _remove(storage, role_key, hashed)
        if is_orphaned and not storage.exists(f"secret/{role_key}/"):
            storage.delete(f"orphaned/{role_key}")

    exists = exists_in(ROLES)

    @override
    def login_alias(self, ctx: Context, path: str) -> str | None:
        # The lockout counts failed logins by the result, the role id. With "", the request does not count as a login.
        if path != "login" or len(ctx.request.body) > FIELDS_BYTES_MAX:  # such a login is rejected
            return ""
        sent, _unknown_names = decode_fields(Credentials, ctx.request)
        if _is_random(sent.secret_id):
            return None  # exempt from the lockout
        return clean_value(sent.role_id)[:ID_CHARACTERS_MAX]

    @override
    def login_role(self, ctx: Context, path: str) -> str:
        if path != "login":
            return ""
        sent, _unknown_names = decode_fields(Credentials, ctx.request)
        return _role_with(ctx, sent.role_id)

    @override
    def knows_login(self, ctx: Context, alias: str) -> bool:
        return bool(_role_with(ctx, alias))

    def renewal(self, ctx: Context, token: IssuedToken) -> TokenParameters:
        """Return the role's current settings for its tokens, if the role exists and grants all policies of the token."""
        name = token.metadata.get("role_name", "")
        role = _find(ctx, name)
        if role is None:
            raise InvalidRequest(f'role "{name}" does not exist during renewal')
        if not {DEFAULT, *role.parameters.policies}.issuperset(token.policies):
            raise InvalidRequest("policies have changed, not renewing")
        return role.parameters

    @operation("login", update=Credentials, authenticated=False)
    def login(self, ctx: Context, body: Credentials) -> Response:
        """Log in."""
        if not clean_value(body.role_id):
            raise InvalidRequest("missing role_id")
        name = _role_with(ctx, body.role_id)
        role = _find(ctx, name) if name else None
        if role is None:
            raise _rejection(body)
        metadata = {"role_name": name}
        parameters = role.parameters
        if role.binds_secret_id:
            secret = _use(ctx, role, body)
            metadata = secret.metadata | metadata
            if secret.token_bound_cidrs:
                parameters = msgspec.structs.replace(parameters, bound_cidrs=secret.token_bound_cidrs)
        else:
            _check_source(ctx, role.secret_id_bound_cidrs)
        # The login may wait for a second factor. It fails if the role changes before its token is created.
        confirm = partial(check_unchanged, path=ROLES.path(name), record=role)
        login = Login(
            alias_name=role.role_id,
            display_name="",
            parameters=parameters,
            metadata=metadata,
            confirm=confirm,
            role=name,
        )
        return Response(login=login)

    # roles

    list_roles = ROLES.lister("List the roles.", at=("role", "role/"))

    @operation("role/{role_name}", read=True)
    def read_role(self, ctx: Context, role_name: str) -> Response:
        """Show a role."""
        role = or_not_found(_find(ctx, role_name))
        return Response(_describe(role))

    @operation("role/{role_name}", update=WriteRole)
    def write_role(self, ctx: MountContext, role_name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        before = _find(ctx, role_name)
        if before is None:
            before = Role(role_id=clean_value(body.role_id) or new_uuid(ctx.random), key=new_uuid(ctx.random))
        elif body.local_secret_ids is not None and body.local_secret_ids != before.has_local_secret_ids:
            raise InvalidRequest("local_secret_ids can only be modified during role creation")
        role = _changed(ctx, before, body)
        _save_with_id(ctx, role_name, role, clean_value(body.role_id) or role.role_id)
        if role.parameters.max_ttl_seconds > ctx.mount.max_lease_ttl_seconds:
            ctx.warn(
                "token_max_ttl is greater than the backend mount's maximum TTL value; issued tokens' max TTL value will be "
                "truncated"
            )
        return Response()

    @operation("role/{role_name}", delete=Deletion)
    def delete_role(self, ctx: MountContext, role_name: str, body: Deletion) -> Response:
        """Remove a role with all its secret ids, and revoke its tokens."""
        role = _find(ctx, role_name)
        if role is not None:
            delete_with_tokens(ctx, body, ROLES.path(role_name), "role_name", role_name)
            ctx.storage.delete(f"role_id/{_hash(role.role_id)}")
            # A later role with this id gets a new entity. With `will_return`, it keeps the old one, unless that has grants.
            ctx.end_account(role.role_id, will_return=body.keep_tokens)
            if ctx.storage.exists(f"secret/{role.key}/"):
                ctx.storage.put(f"orphaned/{role.key}", b"")  # unusable from now on, and deleted in the background
        return Response()

    @operation("role/{role_name}/role-id", read=True)
    @hints(title="Role ID")
    def read_role_id(self, ctx: Context, role_name: str) -> Response:
        """Show a role's id."""
        return Response({"role_id": _known(ctx, role_name).role_id})

    @operation("role/{role_name}/role-id", update=RoleId)
    @hints(title="Change the role ID", destroys="Logins with the current role ID fail.")
    def write_role_id(self, ctx: MountContext, role_name: str, body: RoleId) -> Response:
        """Set a role's id."""
        if not clean_value(body.role_id):
            raise InvalidRequest("missing role_id")
        _save_with_id(ctx, role_name, _known(ctx, role_name), clean_value(body.role_id))
        return Response()

    # secret ids

    @operation("role/{role_name}/secret-id", update=GenerateSecretId)
    @hints(title="Generate a secret ID")
    def generate_secret_id(self, ctx: Context, role_name: str, body: GenerateSecretId) -> Response:
        """Create a secret id; it is shown only once."""
        return _create_secret_id(ctx, role_name, new_uuid(ctx.random), body)

    @operation("role/{role_name}/custom-secret-id", update=CustomSecretId)
    @hints(title="Add a custom secret ID")
    def set_secret_id(self, ctx: Context, role_name: str, body: CustomSecretId) -> Response:
        """Create a secret id with a value of the client's choice."""
        if not clean_value(body.secret_id):
            raise InvalidRequest("missing secret_id")
        return _create_secret_id(ctx, role_name, clean_value(body.secret_id), body)

    @operation("role/{role_name}/secret-id", list=Page)
    @operation("role/{role_name}/secret-id/", list=Page)
    @hints(title="List the accessors")
    def list_secret_ids(self, ctx: Context, role_name: str, body: Page) -> Response | Later:
        """List the accessors of a role's secret ids."""
        return list_names(ctx.storage, f"accessor/{_known(ctx, role_name).key}", body)

    @operation("role/{role_name}/secret-id/lookup", update=WhichSecretId, writes=False)
    @hints(title="Look up a secret ID")
    def look_up(self, ctx: Context, role_name: str, body: WhichSecretId) -> Response:
        """Look up a secret id."""
        if not body.secret_id:
            raise InvalidRequest("missing secret_id")
        _, secret = _secret(ctx, _known(ctx, role_name), body.secret_id)
        return Response() if secret is None or secret.has_ended(ctx) else Response(_describe_secret(ctx, secret))

    @operation("role/{role_name}/secret-id/destroy", update=WhichSecretId, delete=WhichSecretId)
    @hints(title="Destroy a secret ID", destroys="Logins with this secret ID fail.")
    def destroy(self, ctx: Context, role_name: str, body: WhichSecretId) -> Response:
        """Delete a secret id."""
        if not body.secret_id:
            raise InvalidRequest("missing secret_id")
        role = _known(ctx, role_name)
        hashed, _ = _secret(ctx, role, body.secret_id)
        _remove(ctx.storage, role.key, hashed)
        return Response()

    @operation("role/{role_name}/secret-id-accessor/lookup", update=WhichAccessor, writes=False)
    @hints(title="Look up an accessor")
    def look_up_accessor(self, ctx: Context, role_name: str, body: WhichAccessor) -> Response:
        """Look up a secret id by its accessor."""
        role = _known(ctx, role_name)
        hashed = _hash_of(ctx, role, body.secret_id_accessor)
        secret = None if hashed is None else ctx.storage.get(_secret_path(role, hashed), SecretId)
        if secret is None or secret.has_ended(ctx):
            raise NotFound(f'failed to find accessor entry for secret_id_accessor: "{body.secret_id_accessor}"')
        return Response(_describe_secret(ctx, secret))

    @operation("role/{role_name}/secret-id-accessor/destroy", update=WhichAccessor, delete=WhichAccessor)
    @hints(title="Destroy by accessor", destroys="Logins with this secret ID fail.")
    def destroy_accessor(self, ctx: Context, role_name: str, body: WhichAccessor) -> Response:
        """Delete a secret id by its accessor."""
        role = _known(ctx, role_name)
        hashed = _hash_of(ctx, role, body.secret_id_accessor)
        if hashed is None:
            raise NotFound(f'failed to find accessor entry for secret_id_accessor: "{body.secret_id_accessor}"')
        _remove(ctx.storage, role.key, hashed)
        return Response()

    # single fields: last, because the paths above have the same form

    @operation("role/{role_name}/{field}", read=True)
    def read_field(self, ctx: Context, role_name: str, field: str) -> Response:
        """Show one field of a role. `{field}` is `policies`, `period`, `token-ttl`, `token-max-ttl`, `token-num-uses`, `token-bound-cidrs`, `bind-secret-id`, `secret-id-ttl`, `secret-id-num-uses`, `secret-id-bound-cidrs`, `bound-cidr-list` or `local-secret-ids`."""  # noqa: E501  (the summary is one line)
        shown = _describe(_known(ctx, role_name))
        if field == "bound-cidr-list":
            warning = (
                'The "bound_cidr_list" field is deprecated and will be removed. '
                'Please use "secret_id_bound_cidrs" instead.'
            )
            return Response({"bound_cidr_list": shown["secret_id_bound_cidrs"]}, warnings=[warning])
        names = _names(field)
        older = (_OLDER_NAMES.get(name, name) for name in names)
        return Response({name: shown[name] for name in (*names, *older) if name in shown})

    @operation("role/{role_name}/{field}", update=WriteRole)
    def write_field(self, ctx: Context, role_name: str, field: str, body: WriteRole) -> Response:
        """Change only the field that the path names: at `token-ttl`, for example, send `token_ttl`."""
        names = _names(field)
        older_names = [_OLDER_NAMES[name] for name in names if name in _OLDER_NAMES]
        values = {name: getattr(body, name) for name in (*names, *older_names)}
        sent = {name: value for name, value in values.items() if value is not None}
        if not sent:
            raise InvalidRequest(f"missing {names[0]}")
        role = _changed(ctx, _known(ctx, role_name), WriteRole(**sent))
        save_role(ctx, role_name, role, role.role_id)
        return Response()

    @operation("role/{role_name}/{field}", delete=True)
    def delete_field(self, ctx: Context, role_name: str, field: str) -> Response:
        """Reset one field of a role to its default."""
        role = _known(ctx, role_name)
        defaults = _describe(Role(role_id="", key=""))
        # A read shows some empty lists as None. In a write, None would leave the field unchanged.
        fields: dict[str, Any] = {name: [] if defaults[name] is None else defaults[name] for name in _names(field)}
        role = _changed(ctx, role, WriteRole(**fields))
        save_role(ctx, role_name, role, role.role_id)
        return Response()

    @operation("tidy/secret-id", update=True)
    @hints(title="Tidy secret IDs")
    async def tidy(self, ctx: Context) -> Response:
        """Delete expired secret ids at once."""
        paths = all_paths(ctx.storage, "secret")
        while piece := [f"secret/{path}" for path in islice(paths, TIDIED_MAX)]:
            await ctx.atomically(partial(self._tidy, piece))
            await asyncio.sleep(0)  # Let other requests run: a step without changes does not wait for a commit.
        warning = "Tidy operation successfully started. Any information from the operation will be printed to the logs."
        return Response(status=202, warnings=[warning])

    def _tidy(self, paths: Iterable[str], ctx: Context) -> None:
        for path in paths:
            self.sweep(ctx.storage, path, ctx.now_ns)


# -- roles --

_FIELDS: Final = {
    "bind-secret-id": ("bind_secret_id",),
    "bound-cidr-list": ("secret_id_bound_cidrs",),
    "local-secret-ids": ("local_secret_ids",),
    "period": ("token_period",),
    "policies": ("token_policies",),
    "secret-id-bound-cidrs": ("secret_id_bound_cidrs",),
    "secret-id-num-uses": ("secret_id_num_uses",),
    "secret-id-ttl": ("secret_id_ttl",),
    "token-bound-cidrs": ("token_bound_cidrs",),
    "token-max-ttl": ("token_max_ttl",),
    "token-num-uses": ("token_num_uses",),
    "token-ttl": ("token_ttl",),
}
"""Fields of a role with a path of their own."""
_ADJUSTED_TYPES: Final = {"default-service": "service", "default-batch": "batch"}
"""Token types of mounts and token roles; AppRole treats them like the plain types, as in Vault."""
_OLDER_NAMES: Final = {
    "secret_id_bound_cidrs": "bound_cidr_list",
    "token_period": "period",
    "token_policies": "policies",
}


def _names(field: str) -> tuple[str, ...]:
    names = _FIELDS.get(field)
    if names is None:
        raise NotFound("1 error occurred:\n\t* unsupported path\n\n")
    return names


def _hash(text: str, key: str = "") -> str:
    if len(text) > ID_CHARACTERS_MAX:
        raise InvalidRequest(f"an id has at most {ID_CHARACTERS_MAX} characters")
    return hash_text(f"{key}\0{text}", "conclave-approle")


def _spellings(text: str) -> tuple[str, ...]:
    """Return the possible stored forms of an id, the most likely first.

    White space around an id, as files and editors add it, is ignored; earlier versions stored it.
    """
    clean = clean_value(text)
    return (clean,) if clean == text else (clean, text)


def _role_with(ctx: Context, role_id: str) -> str:
    """Return the name of the role with this id; empty if it does not exist."""
    for text in _spellings(role_id):
        name = ctx.storage.recall(f"role_id/{_hash(text)}", bytes)
        if name is not None:
            return name.decode()
    return ""


def _find(ctx: Context, role_name: str) -> Role | None:
    return ctx.storage.recall(ROLES.path(role_name), Role)


def _known(ctx: Context, role_name: str) -> Role:
    role = _find(ctx, role_name)
    if role is None:
        raise NotFound(f'role "{role_name.lower()}" does not exist')
    return role


def _changed(ctx: Context, role: Role, sent: WriteRole) -> Role:
    """Return a role with the fields that were sent; the others keep their values. It cannot lose its last constraint."""
    token_type = _ADJUSTED_TYPES.get(sent.token_type or "")
    if token_type is not None:
        ctx.warn(f"{sent.token_type} has no useful meaning; adjusting to {token_type}")
        sent = msgspec.structs.replace(sent, token_type=token_type)
    cidrs = sent.secret_id_bound_cidrs
    if cidrs is None:
        cidrs = sent.bound_cidr_list  # the older name
    uses = sent.secret_id_num_uses
    ttl = sent.secret_id_ttl
    if uses is not None and uses < 0:
        raise InvalidRequest("secret_id_num_uses cannot be negative")
    if ttl is not None and ttl < 0:
        raise InvalidRequest("secret_id_ttl cannot be negative")
    changed = msgspec.structs.replace(
        role,
        parameters=token_fields.merged(role.parameters, sent),
        binds_secret_id=_sent_or_stored(sent.bind_secret_id, role.binds_secret_id),
        secret_id_bound_cidrs=role.secret_id_bound_cidrs if cidrs is None else check_cidrs(cidrs, keeps_length=True),
        secret_id_num_uses=_sent_or_stored(uses, role.secret_id_num_uses),
        secret_id_ttl_seconds=_sent_or_stored(ttl, role.secret_id_ttl_seconds),
        has_local_secret_ids=_sent_or_stored(sent.local_secret_ids, role.has_local_secret_ids),
    )
    # A new role starts with a constraint. One that was imported, or stored by release 0.6.0, may have none.
    if role.has_constraint and not changed.has_constraint:
        raise InvalidRequest("at least one constraint should be enabled on the role")
    return changed


def _sent_or_stored[T](sent: T | None, stored: T) -> T:
    return stored if sent is None else sent


def _save_with_id(ctx: MountContext, role_name: str, role: Role, role_id: str) -> None:
    """Store a role whose id may change. The core knows the role's machines by that id, so it is told of the new one."""
    save_role(ctx, role_name, role, role_id)
    if role_id != role.role_id:
        ctx.rename_account(role.role_id, role_id)


def save_role(ctx: Context, role_name: str, role: Role, role_id: str) -> None:
    """Store a role under its name and under `role_id`, which replaces `role.role_id`."""
    name = role_name.lower().encode()
    owner = ctx.storage.get(f"role_id/{_hash(role_id)}")
    if owner is not None and owner != name:
        raise InvalidRequest("role_id already in use")
    if role_id != role.role_id:
        ctx.storage.delete(f"role_id/{_hash(role.role_id)}")
    ctx.storage.put(ROLES.path(role_name), msgspec.structs.replace(role, role_id=role_id))
    ctx.storage.put(f"role_id/{_hash(role_id)}", name)


def _describe(role: Role) -> dict[str, Any]:
    return {
        "bind_secret_id": role.binds_secret_id,
        "local_secret_ids": role.has_local_secret_ids,
        "secret_id_bound_cidrs": role.secret_id_bound_cidrs or None,
        "secret_id_num_uses": role.secret_id_num_uses,
        "secret_id_ttl": role.secret_id_ttl_seconds,
        **token_fields.describe(role.parameters),
    }


# -- secret ids --


def _secret_path(role: Role, hashed: str) -> str:
    return f"secret/{role.key}/{hashed}"


def _create_secret_id(ctx: Context, role_name: str, text: str, body: GenerateSecretId) -> Response:
    role = _known(ctx, role_name)
    if not role.binds_secret_id:
        raise InvalidRequest("bind_secret_id is not set on the role")
    uses = role.secret_id_num_uses if body.num_uses is None else body.num_uses
    ttl = role.secret_id_ttl_seconds if body.ttl is None else body.ttl
    if uses < 0:
        raise InvalidRequest("num_uses cannot be negative")
    if role.secret_id_num_uses and (uses == 0 or uses > role.secret_id_num_uses):
        raise InvalidRequest("num_uses cannot be higher than the role's secret_id_num_uses")
    if ttl < 0:
        raise InvalidRequest("ttl cannot be negative")
    if role.secret_id_ttl_seconds and (ttl == 0 or ttl > role.secret_id_ttl_seconds):
        raise InvalidRequest("ttl cannot be longer than the role's secret_id_ttl")
    _, existing = _secret(ctx, role, text)
    if existing is not None:
        raise InvalidRequest("SecretID is already registered")
    bound_cidrs, token_bound_cidrs = (
        check_cidrs(cidrs, keeps_length=True) for cidrs in (body.cidr_list, body.token_bound_cidrs)
    )
    if not are_within(bound_cidrs, role.secret_id_bound_cidrs):
        raise InvalidRequest("cidr_list must lie within the role's secret_id_bound_cidrs")
    if not are_within(token_bound_cidrs, role.parameters.bound_cidrs):
        raise InvalidRequest("token_bound_cidrs must lie within the role's token_bound_cidrs")
    effective_ttl = min(ttl, ctx.mount.max_lease_ttl_seconds)  # 0: no expiry
    secret = SecretId(
        accessor=new_uuid(ctx.random),
        created_ns=ctx.wall_ns,
        updated_ns=ctx.wall_ns,
        expires_ns=ctx.now_ns + effective_ttl * NANOSECONDS if effective_ttl else 0,
        ttl_seconds=ttl,
        uses_left=uses,
        metadata=_metadata(body.metadata),
        bound_cidrs=bound_cidrs,
        token_bound_cidrs=token_bound_cidrs,
        granted_ns=ctx.now_ns,
    )
    save_secret_id(ctx.storage, role, _hash(text, role.key), secret)
    return Response(
        {
            "secret_id": text,
            "secret_id_accessor": secret.accessor,
            "secret_id_num_uses": uses,
            "secret_id_ttl": effective_ttl,
        }
    )


def save_secret_id(storage: Storage, role: Role, hashed: str, secret: SecretId) -> None:
    """Store a secret id under its hash and its accessor."""
    storage.put(_secret_path(role, hashed), secret)
    storage.put(f"accessor/{role.key}/{secret.accessor}", hashed.encode())


def _metadata(text: str) -> dict[str, str]:
    if not text:
        return {}
    if len(text) > METADATA_CHARACTERS_MAX:
        raise InvalidRequest(f"the metadata of a secret id has at most {METADATA_CHARACTERS_MAX} characters")
    try:
        metadata = msgspec.json.decode(text, type=dict[str, str])
    except msgspec.MsgspecError:
        raise InvalidRequest("failed to parse metadata: it must be a JSON object of strings") from None
    if len(metadata) > METADATA_MAX:
        raise InvalidRequest(f"a secret id has at most {METADATA_MAX} entries of metadata")
    return metadata


def _secret(ctx: Context, role: Role, text: str) -> tuple[str, SecretId | None]:
    """Return the hash of a secret id, and its data; None if it does not exist."""
    hashed = ""
    for hashed in _hashes(role, text):
        secret = ctx.storage.recall(_secret_path(role, hashed), SecretId)
        if secret is not None:
            return hashed, secret
    return hashed, None


def _hashes(role: Role, text: str) -> Iterator[str]:
    """Yield the hashes that a secret id may be stored under: this method's own, and then Vault's for an imported role.

    `text.strip()` is tried for the latter, because Vault removes white space around an id, but no invisible characters.
    """
    for spelling in _spellings(text):
        yield _hash(spelling, role.key)
    if role.imported_hmac_key:
        for spelling in dict.fromkeys((text, text.strip(), clean_value(text))):
            yield imported_hash(role, spelling)


def imported_hash(role: Role, text: str) -> str:
    """Return the hash that Vault has for a secret id or the name of an imported role."""
    return hmac_sha256(role.imported_hmac_key.encode(), text.encode()).hex()


def _is_random(text: str) -> bool:
    """Whether a secret id has the form of a generated one, which nobody can guess."""
    text = clean_value(text)
    return _UUID.fullmatch(text) is not None and len(set(text) - {"-"}) >= _RANDOM_DIGITS_MIN


def _rejection(sent: Credentials) -> InvalidCredentials:
    # With `guess`, repeats of the same wrong credentials do not count towards the lockout.
    return InvalidCredentials(_REJECTED, guess=hash_text(repr((sent.role_id, sent.secret_id)), "conclave-approle"))


def _use(ctx: Context, role: Role, sent: Credentials) -> SecretId:
    """Return a valid secret id, after decreasing its remaining uses."""
    if not clean_value(sent.secret_id):
        raise InvalidRequest("missing secret_id")
    hashed, secret = _secret(ctx, role, sent.secret_id)
    if secret is None or secret.has_ended(ctx):
        raise _rejection(sent)
    _check_source(ctx, role.secret_id_bound_cidrs, secret.bound_cidrs)
    # 0 means unlimited uses. So the last use removes the secret id, instead of counting down to 0.
    if secret.uses_left == 1:
        _remove(ctx.storage, role.key, hashed)
    elif secret.uses_left:
        used = msgspec.structs.replace(secret, uses_left=secret.uses_left - 1, updated_ns=ctx.wall_ns)
        ctx.storage.put(_secret_path(role, hashed), used)
    return secret


def _check_source(ctx: Context, *limits: Sequence[str]) -> None:
    """Reject correct credentials from the wrong address. This is no guess, so it does not count for the lockout."""
    if not all(contains(cidrs, ctx.request.remote_address) for cidrs in limits):
        raise InvalidRequest(f"source address {ctx.request.remote_address!r} unauthorized by CIDR restrictions")


def _hash_of(ctx: Context, role: Role, accessor: str) -> str | None:
    accessor = clean_value(accessor)
    if not accessor:
        raise InvalidRequest("missing secret_id_accessor")
    hashed = None if "/" in accessor else ctx.storage.get(f"accessor/{role.key}/{accessor}")
    return None if hashed is None else hashed.decode()


def _remove(storage: Storage, role_key: str, hashed: str) -> None:
    place = f"secret/{role_key}/{hashed}"
    secret = storage.get(place, SecretId)
    if secret is not None:
        storage.delete(place)
        storage.delete(f"accessor/{role_key}/{secret.accessor}")


def _describe_secret(ctx: Context, secret: SecretId) -> dict[str, Any]:
    expires_ns = ctx.date_of(secret.expires_ns, secret.granted_ns)
    return {
        "cidr_list": secret.bound_cidrs,
        "creation_time": rfc3339(secret.created_ns),
        "expiration_time": rfc3339(expires_ns) if expires_ns else "0001-01-01T00:00:00Z",
        "last_updated_time": rfc3339(secret.updated_ns),
        "metadata": secret.metadata,
        "secret_id_accessor": secret.accessor,
        "secret_id_num_uses": secret.uses_left,
        "secret_id_ttl": secret.ttl_seconds,
        "token_bound_cidrs": secret.token_bound_cidrs,
    }
