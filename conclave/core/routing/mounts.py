"""Mounts: the engines and their paths, and how mounts are created, changed, moved and removed.

Each mount has one record, under its path; its data is stored under its `uuid`. So moving a mount changes two small records,
and removing one makes all its data unreachable at once; the background work deletes the data (see
`core/leases/revocation.py`). Auth methods are mounts below `auth/`.

`sys/`, `cubbyhole/`, `identity/` and `auth/token/` always exist, and cannot be removed or moved. Mounts cannot be nested.
Source: Vault's API pages "sys/mounts" and "sys/auth"; messages and JSON recorded from a real server.
"""

from collections.abc import Mapping
from typing import Any, Final, Protocol
from urllib.parse import quote

import msgspec
from msgspec import Struct

from conclave.crypto.primitives import Random, new_uuid
from conclave.sdk.engine import MountInfo
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import AUTH_PREFIX, table_path_of
from conclave.sdk.records import Records

SYSTEM_PATH: Final = "sys/"
CUBBYHOLE_PATH: Final = "cubbyhole/"
IDENTITY_PATH: Final = "identity/"
TOKEN_PATH: Final = "auth/token/"  # noqa: S105  (no password: a path)
RESERVED_PREFIXES: Final = ("audit/", AUTH_PREFIX, CUBBYHOLE_PATH, IDENTITY_PATH, SYSTEM_PATH)
"""Paths where secrets engines cannot be mounted."""
FIXED_PATHS: Final = frozenset({SYSTEM_PATH, CUBBYHOLE_PATH, IDENTITY_PATH, TOKEN_PATH})
PATH_CHARACTERS_MAX: Final = 1024
"""The longest path of a mount."""

RUNNING_VERSION: Final = "v0.1.0+builtin.conclave"
"""The reported version of each built-in engine."""
_DEFAULT_HEADERS: Final = {SYSTEM_PATH: ["Accept"], IDENTITY_PATH: ["Authorization"]}
"""The `passthrough_request_headers` with which these built-in mounts start."""
GENERIC: Final = "generic"
"""The name of kv version 1 before Vault 0.10, which old configuration files still use; such a mount keeps its name."""
OLDER_TYPES: Final = {GENERIC: "kv", "openldap": "ldap"}
"""The current type of each older name."""
NAMESPACE_TYPE_PREFIX: Final = "ns_"
"""Starts the types of the built-in mounts below the root namespace."""
BUILT_IN_TYPES: Final = frozenset({"system", "cubbyhole", "identity", "token"})
"""Types with a single mount, created with the cluster. Vault reports no deprecation status for them."""


class LockoutSettings(Struct, array_like=True, frozen=True):
    """The lockout settings of the configuration or a mount; 0 and None mean not set.

    Stored with a mount: new fields go last, with defaults.
    """

    threshold: int = 0
    duration_seconds: int = 0
    counter_reset_seconds: int = 0
    is_disabled: bool | None = None

    def over(self, other: LockoutSettings) -> LockoutSettings:
        """Return these settings, with those of `other` for the missing ones."""
        return LockoutSettings(
            self.threshold or other.threshold,
            self.duration_seconds or other.duration_seconds,
            self.counter_reset_seconds or other.counter_reset_seconds,
            other.is_disabled if self.is_disabled is None else self.is_disabled,
        )

    def describe(self) -> dict[str, Any]:
        """Return them in the form of `sys/auth` and `tune`."""
        return {
            "user_lockout_counter_reset_duration": self.counter_reset_seconds,
            "user_lockout_disable": bool(self.is_disabled),
            "user_lockout_duration": self.duration_seconds,
            "user_lockout_threshold": self.threshold,
        }


class Mount(Struct, array_like=True, frozen=True):
    """A stored mount. New fields go last, with defaults."""

    path: str  # "secret/", "auth/approle/"
    type: str  # "kv"
    uuid: str
    accessor: str  # "kv_1a2b3c4d"
    created_ns: int
    description: str = ""
    options: dict[str, str] | None = None
    default_lease_ttl_seconds: int = 0  # 0: the system's
    max_lease_ttl_seconds: int = 0
    force_no_cache: bool = False
    listing_visibility: str = ""
    token_type: str = ""
    audit_non_hmac_request_keys: list[str] = []
    audit_non_hmac_response_keys: list[str] = []
    passthrough_request_headers: list[str] = []
    allowed_response_headers: list[str] = []
    local: bool = False
    seal_wrap: bool = False
    external_entropy_access: bool = False
    plugin_version: str = ""
    lockout: LockoutSettings | None = None  # of an auth method; None: the configuration's
    trim_request_trailing_slashes: bool = False  # a write to "a/" goes to "a"
    identity_token_key: str = ""  # This and the next two are stored and shown, but have no effect.
    allowed_managed_keys: list[str] = []
    delegated_auth_accessors: list[str] = []
    # Only for the type `generic`: whether it is a kv of version 2. Earlier releases ignored that type's option `version`. So
    # a mount from then may have the option "2", and still hold data of version 1.
    is_versioned: bool = False
    # Whether it was recovered from a snapshot. `created_ns` is then the time of that recovery.
    is_recovered: bool = False

    @property
    def is_auth(self) -> bool:
        return is_auth_path(self.path)

    @property
    def is_public(self) -> bool:
        """Whether it is listed for clients without a token."""
        return self.listing_visibility == "unauth"

    @property
    def table_path(self) -> str:
        """Its path as `sys/auth` or `sys/mounts` lists it: "approle/" for `auth/approle/`."""
        return table_path_of(self.path)

    def overlaps(self, prefix: str) -> bool:
        """Whether it is below a prefix ("team/"), or contains the prefix ("team/database/creds/")."""
        return self.path.startswith(prefix) or prefix.startswith(self.path)

    @property
    def engine_key(self) -> str:
        """The key of its engine in the registry: its type, but "kv-v2" for a versioned kv."""
        return "kv-v2" if self.is_versioned else engine_key_of(self.type, self.shown_options)

    @property
    def shown_options(self) -> dict[str, str] | None:
        """Its options for clients. They choose kv's paths by `version`, so that is the one in effect (`is_versioned`)."""
        if self.type == GENERIC and not self.is_versioned and self.options and self.options.get("version") == "2":
            return self.options | {"version": "1"}
        return self.options

    def info(self, default_lease_ttl_seconds: int, max_lease_ttl_seconds: int) -> MountInfo:
        """Return the data for its engine, with the system's lifetimes if it has none of its own."""
        return MountInfo(
            path=self.path,
            accessor=self.accessor,
            uuid=self.uuid,
            options=self.options or {},
            default_lease_ttl_seconds=self.default_lease_ttl_seconds or default_lease_ttl_seconds,
            max_lease_ttl_seconds=self.max_lease_ttl_seconds or max_lease_ttl_seconds,
            request_headers=frozenset(name.lower() for name in self.passthrough_request_headers),
            response_headers=frozenset(name.lower() for name in self.allowed_response_headers),
        )

    def describe(self, running_version: str = RUNNING_VERSION) -> dict[str, Any]:
        """Return its description for sys/mounts and sys/auth, with the version of its engine on this node."""
        described: dict[str, Any] = {
            "accessor": self.accessor,
            "config": self._config(),
            "description": self.description,
            "external_entropy_access": self.external_entropy_access,
            "local": self.local,
            "options": self.shown_options,
            "plugin_version": self.plugin_version,
            "running_plugin_version": running_version,
            "running_sha256": "",
            "seal_wrap": self.seal_wrap,
            "type": self.type,
            "uuid": self.uuid,
        }
        if self.engine_key not in BUILT_IN_TYPES and running_version == RUNNING_VERSION:
            described["deprecation_status"] = "supported"
        return described

    def _config(self) -> dict[str, Any]:
        config: dict[str, Any] = {
            "default_lease_ttl": self.default_lease_ttl_seconds,
            "force_no_cache": self.force_no_cache,
            "max_lease_ttl": self.max_lease_ttl_seconds,
        }
        if self.is_auth:
            config["token_type"] = self.token_type or "default-service"
        if self.lockout is not None:
            config["user_lockout_config"] = self.lockout.describe()
        return config | self._tuned()

    def describe_tuning(self, default_lease_ttl_seconds: int, max_lease_ttl_seconds: int) -> dict[str, Any]:
        """Return its settings for `tune`, with the system's lifetimes if it has none of its own."""
        tuning: dict[str, Any] = {
            "default_lease_ttl": self.default_lease_ttl_seconds or default_lease_ttl_seconds,
            "description": self.description,
            "force_no_cache": self.force_no_cache,
            "max_lease_ttl": self.max_lease_ttl_seconds or max_lease_ttl_seconds,
        }
        if self.is_auth:
            tuning["token_type"] = self.token_type or "default-service"
        if self.options:
            tuning["options"] = self.shown_options
        if self.lockout is not None:
            tuning |= self.lockout.describe()
        return tuning | self._tuned()

    def _tuned(self) -> dict[str, Any]:
        """Return the settings that are shown only after they were set."""
        settings = {
            "listing_visibility": self.listing_visibility,
            "audit_non_hmac_request_keys": self.audit_non_hmac_request_keys,
            "audit_non_hmac_response_keys": self.audit_non_hmac_response_keys,
            "passthrough_request_headers": self.passthrough_request_headers,
            "allowed_response_headers": self.allowed_response_headers,
            "trim_request_trailing_slashes": self.trim_request_trailing_slashes,
            "identity_token_key": self.identity_token_key,
            "allowed_managed_keys": self.allowed_managed_keys,
            "delegated_auth_accessors": self.delegated_auth_accessors,
        }
        return {name: value for name, value in settings.items() if value}


def engine_key_of(mount_type: str, options: Mapping[str, str] | None) -> str:
    """Return the key in the registry for a mount's type and options, as the API shows them."""
    if mount_type in ("kv", GENERIC) and (options or {}).get("version") == "2":
        return "kv-v2"
    return OLDER_TYPES.get(mount_type) or mount_type.removeprefix(NAMESPACE_TYPE_PREFIX)


class TakenPaths(Protocol):
    """Finds the mount that conflicts with a new path; see `MountTable.in_the_way`.

    The names in storage are encrypted, and so unordered: `MountTable` has to read all mounts. The *router*, which finds the
    mount of each request (`router.py`), knows the order of their paths, and is faster.
    """

    def in_the_way(self, path: str) -> str: ...


class MountTable:
    """All mounts, in one directory."""

    __slots__ = ("_storage",)

    def __init__(self, storage: Records) -> None:
        self._storage = storage

    def create_defaults(self, random: Random, now_ns: int, type_prefix: str = "") -> list[Mount]:
        """Write the mounts of a new cluster or namespace, and return them."""
        mounts = []
        for path, kind, description in (
            (SYSTEM_PATH, "system", "system endpoints used for control, policy and debugging"),
            (CUBBYHOLE_PATH, "cubbyhole", "per-token private secret storage"),
            (IDENTITY_PATH, "identity", "identity store"),
            (TOKEN_PATH, "token", "token based credentials"),
        ):
            mount = new_mount(path, kind, random, now_ns)
            mounts.append(
                msgspec.structs.replace(
                    mount,
                    type=type_prefix + kind,
                    description=description,
                    local=path == CUBBYHOLE_PATH,
                    seal_wrap=path == SYSTEM_PATH,
                    passthrough_request_headers=_DEFAULT_HEADERS.get(path, []),
                )
            )
            self.put(mounts[-1])
        return mounts

    def all(self) -> list[Mount]:
        """Return every mount, sorted by path. This reads them all in one step; requests use the router instead."""
        mounts = [self._storage.recall(name, Mount) for name in self._storage.directory.list()]
        return sorted((mount for mount in mounts if mount is not None), key=lambda mount: mount.path)

    def at(self, path: str) -> Mount | None:
        """Return the mount at exactly this path ("secret/"); None if it does not exist."""
        return self._storage.recall(record_name(path), Mount)

    def put(self, mount: Mount) -> None:
        """Store a new or changed mount."""
        self._storage.put(record_name(mount.path), mount)

    def enable(self, mount: Mount, taken: TakenPaths | None = None) -> None:
        """Add a mount. A request passes its namespace's router as `taken`, which avoids reading all mounts.

        Raises:
            InvalidRequest: its path is not available.
        """
        check_path(mount.path)
        other = (taken or self).in_the_way(mount.path)
        if other:
            raise InvalidRequest(f"path is already in use at {other.removeprefix(AUTH_PREFIX)}")
        self.put(mount)

    def in_the_way(self, path: str) -> str:
        """Return the path of the first mount above, below or at a path. This reads all mounts; the router does not."""
        return next((each.path for each in self.all() if each.path.startswith(path) or path.startswith(each.path)), "")

    def move(self, source: str, target: str, into: MountTable | None = None, taken: TakenPaths | None = None) -> Mount:
        """Move a mount with all its data, and return its previous record.

        Args:
            source: full path of the mount ("secret/", "auth/approle/").
            target: its new full path.
            into: the table of its new namespace; None for this one.
            taken: the router of that table.

        Raises:
            InvalidRequest: it does not exist, cannot be moved, or the target is not available.
        """
        if source in FIXED_PATHS:
            raise InvalidRequest(f'cannot remount "{source}"')
        if source.startswith(AUTH_PREFIX) and not target.startswith(AUTH_PREFIX):
            raise InvalidRequest(f'cannot remount auth mount to non-auth mount "{target}"')
        if _is_reserved(target) or (target.startswith(AUTH_PREFIX) and not source.startswith(AUTH_PREFIX)):
            raise InvalidRequest(f"cannot remount to destination {target}")
        check_path(target)
        mount = self.at(source)
        if mount is None:
            raise InvalidRequest(f'no matching mount at "{source}"')
        into = into or self
        other = (taken or into).in_the_way(target)
        if other:
            raise InvalidRequest(f'path already in use at "{other}"')
        self._storage.delete(record_name(source))
        into.put(msgspec.structs.replace(mount, path=target))
        return mount

    def remove(self, path: str) -> Mount | None:
        """Remove the mount at this path and return it; None if it does not exist.

        Raises:
            InvalidRequest: it cannot be removed.
        """
        if path == TOKEN_PATH:
            raise InvalidRequest("token credential backend cannot be disabled")
        if path in FIXED_PATHS:
            raise InvalidRequest(f'cannot unmount "{path}"')
        mount = self.at(path)
        if mount is not None:
            self._storage.delete(record_name(path))
        return mount


def new_mount(path: str, kind: str, random: Random, now_ns: int, options: Mapping[str, str] | None = None) -> Mount:
    """Return a mount with new ids. `kind` is its type; "kv-v1" and "kv-v2" become the type kv with the option `version`."""
    given = dict(options or {})
    if kind in ("kv-v1", "kv-v2"):
        given["version"] = kind.removeprefix("kv-v")
        kind = "kv"
    accessor_prefix = f"auth_{kind}" if path.startswith(AUTH_PREFIX) else kind
    has_null_options = kind in BUILT_IN_TYPES and not given  # The API shows `{}` for other mounts without options.
    return Mount(
        path=path,
        type=kind,
        uuid=new_uuid(random),
        accessor=f"{accessor_prefix}_{random(4).hex()}",
        created_ns=now_ns,
        options=None if has_null_options else given,
        is_versioned=kind == GENERIC and given.get("version") == "2",
    )


def check_path(path: str) -> None:
    """Check that a mount is allowed at this path.

    Raises:
        InvalidRequest: it is reserved or invalid.
    """
    table_path = path.removeprefix(AUTH_PREFIX)
    if _is_reserved(path):
        raise InvalidRequest(f'cannot mount "{path}"')
    if table_path in ("", "/"):
        raise InvalidRequest("backend path must be specified")
    if len(path) > PATH_CHARACTERS_MAX:
        raise InvalidRequest(f"a mount's path has at most {PATH_CHARACTERS_MAX} characters")
    segments = table_path[:-1].split("/")  # A mount's path ends in a slash.
    if any(segment.strip() in ("", ".", "..") or not segment.isprintable() for segment in segments):
        raise InvalidRequest(f'invalid mount path "{path}"')


def _is_reserved(path: str) -> bool:
    return path == AUTH_PREFIX or (not path.startswith(AUTH_PREFIX) and path.startswith(RESERVED_PREFIXES))


def is_auth_path(path: str) -> bool:
    """Whether a path belongs to an auth method."""
    return path.startswith(AUTH_PREFIX)


def is_system_path(path: str) -> bool:
    """Whether a path within a namespace belongs to `sys/`."""
    return path.startswith(SYSTEM_PATH)


def normalize(path: str, *, is_auth: bool) -> str:
    """Return a mount's full path for a client's form: "secret" → "secret/", and "approle" → "auth/approle/"."""
    path = path.strip("/")
    return (AUTH_PREFIX if is_auth else "") + (f"{path}/" if path else "")


def mount_path_in(path: str) -> str:
    """Turn the path that manages an auth method into the method's own: "sys/auth/ldap/" → "auth/ldap/". Others stay."""
    return path.removeprefix(SYSTEM_PATH) if path.startswith(SYSTEM_PATH + AUTH_PREFIX) else path


def record_name(path: str) -> str:
    """Return the name of a mount's record: flat, so that one read finds it, and one listing returns all."""
    return quote(path, safe="")
