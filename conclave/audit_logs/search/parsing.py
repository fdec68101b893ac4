"""Reads the few fields of an audit record that a search needs, and tells what they mean. Pure.

A request's *object* is the thing that it is about, which may have several paths. A person who asks who has deleted
`secret/db` also means an `update` of `secret/destroy/db`. The segment after a versioned kv mount, here `destroy`, is the
*section*.

A *look-up* is a request to `sys/internal/ui/mounts/PATH`, which clients send before a kv request. If it is refused, they
stop. So a refused look-up is the only trace of such an attempt, and counts as a request for PATH.

Source: `core/audit/records.py`, and logs of Vault and OpenBao.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice, product
from typing import Any, Final, NamedTuple

from msgspec import Raw, Struct, json

from conclave.audit_logs.search.query import SUCCESSES, Outcome, Row
from conclave.audit_logs.search.spellings import LOOKUP, counts_as
from conclave.formats.timestamps import parse_rfc3339

TEST_PATH: Final = "sys/audit/test"
_LOOKUP_SEGMENTS_MAX: Final = 8
"""The most segments that the mount's path in a refused look-up is assumed to have; see `_objects_of_lookup`."""
_NAME_GUESSES_MAX: Final = 8
"""How many hyphens of a display name are tried as the start of the login's name."""
_STARTS_MAX: Final = 8
"""How many matches of `_START` in one line are tried as the start of its record."""
_START: Final = re.compile(r'\{\s*"(?:time|type|auth|request)"')
"""The start of a record within a line, such as `{"time"`."""
_KV_TYPES: Final = ("kv", "generic", "cubbyhole", "ns_cubbyhole")
_KV_SECTION: Final = re.compile(
    r"/(?P<section>data|metadata|detailed-metadata|subkeys|delete|undelete|destroy|rotate)/"
)
_LOGIN: Final = re.compile(
    r"""
      auth/ .+ / (login|callback|auth_url) (/|$)  # auth/userpass/login/bob, auth/oidc/oidc/callback
    | sys/mfa/validate $                          # the second factor of a login
    """,
    re.VERBOSE,
)
_NAMED_LOGIN: Final = re.compile(r"auth/(?P<mount>.+)/login/(?P<name>[^/]+)")
_GRANTING: Final = re.compile(r"sys/access/(grant|remove|add-member|remove-member)")
_ISSUING: Final = re.compile(r"/(issue|sign|sign-verbatim|sign-intermediate)(/|$)")
_STORED: Final = re.compile(
    r"""
    / ( (static-)?roles? | config | keys? | certs? | users | groups | name | id | acl | policy )
    / [^/]+ $  # the name of the object, as in database/roles/reader
    """,
    re.VERBOSE,
)
"""The paths of stored objects. If the record of a read there has no data, the object is missing.

That does not hold at other paths: a successful read of a certificate or a snapshot is logged without data, too.
"""
_DENIAL: Final = re.compile(r"permission ?denied|invalid token|preflight capability", re.IGNORECASE)
_WRONG_PATH: Final = "Invalid path for a versioned"
"""Starts the warning that a versioned kv mount sends with its 404 for a path without a section."""
_HELD: Final = "this request needs an approval"
"""Starts the warning for a *held* request, which is stored until others approve it. Its client gets a wrapping token."""
_ALL_OPERATIONS: Final = ("read", "list", "scan", "create", "update", "patch", "delete")


# The Structs from here to `_Response` mirror the JSON objects within a `Record`, with only the fields that are needed.
class _Policy(Struct, frozen=True):
    namespace_id: str = ""


class _Results(Struct, frozen=True):
    granting_policies: tuple[_Policy, ...] | None = None


class _Auth(Struct, frozen=True):
    accessor: str = ""
    display_name: str = ""
    entity_id: str = ""
    creator_entity_id: str = ""
    policies: tuple[str, ...] | None = None
    metadata: dict[str, str] | None = None
    policy_results: _Results = _Results()


class _Namespace(Struct, frozen=True):
    path: str = ""


class _Request(Struct, frozen=True):
    id: str = ""
    operation: str = ""
    path: str = ""
    namespace: _Namespace = _Namespace()
    mount_point: str = ""
    mount_type: str = ""
    mount_accessor: str = ""
    data: Raw = Raw()
    remote_address: str = ""
    approved: bool = False
    recover_source_path: str = ""


class _Data(Struct, frozen=True):
    """The data of a response. That may be a user's secret with keys of the same names, so each field takes any type."""

    data: Raw = Raw()
    metadata: Any = None
    error: Any = None
    http_status_code: Any = None
    secret_id_accessor: Any = ""
    serial_number: Any = ""
    summary: Any = ""


class _Wrapping(Struct, frozen=True):
    wrapped_accessor: str = ""


class _Secret(Struct, frozen=True):
    lease_id: str = ""


class _Response(Struct, frozen=True):
    secret: _Secret | None = None
    auth: _Auth | None = None
    data: _Data | list[Raw] | str | None = None
    wrap_info: _Wrapping | None = None
    warnings: tuple[str, ...] | None = None


class _SplitPath(NamedTuple):
    """The parts of a path within its namespace: `secret/data/shop/db` has `secret/`, `data` and `shop/db`."""

    mount: str
    section: str = ""  # empty unless the path has the form of a versioned kv engine's
    secret: str = ""  # the name after the section


class _Created(NamedTuple):
    """A credential or lease in a response, as in `Row.created` and `Row.handle`."""

    kind: str
    handle: str = ""


_NOTHING_CREATED: Final = _Created("")


class Record(Struct):
    """One line of a log."""

    type: str
    request: _Request
    time: str = ""  # Vault's test record has none
    auth: _Auth = _Auth()
    response: _Response = _Response()
    error: str | None = None

    @property
    def time_ns(self) -> int:
        """Its time; 0 if it has no valid one."""
        try:
            return min(max(parse_rfc3339(self.time), 0), 1 << 63)
        except ValueError:
            return 0

    @property
    def is_test(self) -> bool:
        """Whether the server wrote it to try a new device."""
        return self.request.path == TEST_PATH and not self.request.mount_type and not self.request.remote_address

    @property
    def is_before_login(self) -> bool:
        """Whether it records the request of a login, and not the response, which says who has logged in.

        Its `auth` is then not about this login: it describes a token that the client still had, and has sent along.
        """
        return self.type == "request" and _LOGIN.match(self.request.path) is not None

    @property
    def failed_login(self) -> str:
        """The mount and name in the path of a failed login, such as "userpass/bob", or "". Anybody may have sent it."""
        if not self.error or self.type != "response":
            return ""
        found = _NAMED_LOGIN.fullmatch(self.request.path)
        return f"{found['mount']}/{found['name']}" if found else ""

    @property
    def refused_path(self) -> str:
        """The path in a refused look-up, from the root namespace and with a last slash; "" for any other record."""
        path = self.request.path
        is_refused = self.error and path.startswith(LOOKUP)
        return f"{self.request.namespace.path}{path.removeprefix(LOOKUP).rstrip('/')}/" if is_refused else ""

    def objects(self, mounts: Mapping[str, str]) -> Iterator[tuple[str, set[str]]]:
        """Yield each path of its object from the root namespace, with the operations that it counts as there.

        For a read of `secret/data/db`, the paths include `secret/db`. They come from the record itself, because its mount
        may be gone. `mounts` has today's paths of mounts, by accessor: a record from before a move also gets its new path.
        """
        request = self.request
        namespace = self.request.namespace.path
        split = _split_path(request)
        # The logged operation, and others that it amounts to in this section, such as `delete` for a write to `destroy/`.
        operations = counts_as(request.operation, split.section)
        logged_mount = namespace + split.mount
        present_mount = mounts.get(request.mount_accessor, logged_mount)
        for mount in {logged_mount, present_mount}:
            yield mount + request.path[len(split.mount) :], operations
            for folder in self._folders_of_secret(split.section):
                yield mount + folder + split.secret, operations
        # A recovery copies an object from a snapshot to a path where its client can read it. So it counts as a read of the
        # source, whose path is given with and without its section.
        if source := request.recover_source_path:
            yield source, {"read", *operations}
            yield _KV_SECTION.sub("/", source, count=1), {"read", *operations}
        if refused := self.refused_path:
            yield from _objects_of_lookup(refused, namespace)

    def _folders_of_secret(self, section: str) -> tuple[str, ...]:
        """Return what may stand between the mount and the secret's name in a query that means this request.

        For example, a write to `secret/destroy/db` is found by `secret/db`, `secret/data/db` and `secret/metadata/db`.
        """
        if not section:
            return ()
        if self.request.operation != "read":
            return "", "data/", "metadata/"
        # A read of metadata does not count as a read of the secret, unless it has failed: the web interface reads the
        # metadata first, and stops if that is refused.
        if section == "data" or self.error:
            return "", "data/"
        return ()

    def names(self) -> list[str]:
        """Return the names by which a query can mean the login behind its token, the most exact one first.

        A display name is the mount and the name, joined by a hyphen: "userpass-bob" gives "userpass/bob" and "bob". A child
        token has no names, because its creator can choose any display name and metadata for it.
        """
        # Examples:
        #
        #   display name     metadata          result
        #   "token-ci"       any               none
        #   "userpass-bob"   username: bob     "userpass/bob", "bob"
        #   "approle"        role_name: shop   "approle/shop", "shop"
        #   ""               role_name: shop   "approle/shop", "shop", if the request's mount is auth/approle/
        #   "my-jwt-kate"    role: dev         "my-jwt-kate", "jwt-kate", "kate", "dev"
        shown = self.auth.display_name
        metadata = self.auth.metadata or {}
        is_child_token = shown.partition("-")[0] == "token"
        if is_child_token:
            return []
        if not shown:
            name = metadata.get("role_name") or metadata.get("username")
            return self._names_at("", name) if name else []
        shows_username = shown.endswith(f"-{metadata.get('username')}")
        name = metadata.get("username" if shows_username else "role_name")
        if name:
            return self._names_at(shown.removesuffix(f"-{name}"), name)
        # Nothing tells where the name of the mount ends, so the text after any hyphen may be the name.
        ends = (shown[at + 1 :] for at, character in enumerate(shown) if character == "-")
        return [shown, *islice(ends, _NAME_GUESSES_MAX), metadata.get("role", "")]

    def _names_at(self, mount: str, name: str) -> list[str]:
        if not mount:  # The record is that of the login itself, so its request has the mount.
            mount = self.request.mount_point.removeprefix("auth/").rstrip("/")
        return [f"{mount}/{name}", name]

    def row(self) -> Row:
        """Return its row in the result of a search."""
        request = self.request
        auth = self.auth
        data = self.response.data if isinstance(self.response.data, _Data) else _Data()
        version = _version_in(data)
        outcome = self._outcome(data, version)
        created = self._created(data, outcome)
        is_grant = data.summary and _GRANTING.fullmatch(request.path)
        return Row(
            time_ns=self.time_ns,
            request_id=request.id,
            namespace=request.namespace.path,
            path=request.path,
            operation=request.operation,
            outcome=outcome,
            entity_id=auth.entity_id or auth.creator_entity_id,
            name=self.failed_login or next(iter(self.names()), ""),
            display_name=auth.display_name,
            policies=auth.policies or (),
            token_namespace_id=_token_namespace_id(auth),
            mount_type=request.mount_type,
            remote_address=request.remote_address,
            version=version,
            created=created.kind,
            handle=created.handle,
            mount_accessor=request.mount_accessor,
            detail=str(data.summary) if is_grant else "",
        )

    def _outcome(self, data: _Data, version: int) -> Outcome:
        request = self.request
        is_kv_read = request.mount_type in _KV_TYPES and request.operation == "read"
        # An error may also be in the response's data. But in a read of a kv secret, "error" is one of the secret's own keys.
        if self.error or (data.error and not is_kv_read):
            return Outcome.DENIED if _DENIAL.search(self.error or "") else Outcome.FAILED
        if self.type != "response":
            return Outcome.UNKNOWN
        if self.response.wrap_info is not None:
            if self._has_warning(_HELD):
                return Outcome.HELD
            return Outcome.APPROVED if request.approved else Outcome.WRAPPED
        if self._found_nothing(data, version):
            return Outcome.NOT_FOUND
        return Outcome.APPROVED if request.approved else Outcome.OK

    def _found_nothing(self, data: _Data, version: int) -> bool:
        """Tell whether the client got a 404. The log has neither a status nor an error for that."""
        request = self.request
        is_kv = request.mount_type in _KV_TYPES
        is_versioned = "/data/" in request.path or "/subkeys/" in request.path
        if is_kv and self._has_warning(_WRONG_PATH):
            return True
        match request.operation:  # `needs_data`: whether a successful response to this request always has data
            case "read":
                needs_data = is_kv or _STORED.search(request.path) is not None
            case "patch":
                needs_data = is_versioned
            case operation:
                needs_data = operation in ("list", "scan")
        if not needs_data:
            return False
        if self.response.data is None:
            return True
        if is_kv and not is_versioned:  # The fields below would be a secret's own keys.
            return False
        # A read of a deleted or destroyed version still has the version's metadata, but its `data` is null.
        is_deleted_version = version > 0 and data.data == Raw(b"null")
        return data.http_status_code == 404 or is_deleted_version

    def _has_warning(self, start: str) -> bool:
        return any(each.startswith(start) for each in self.response.warnings or ())

    def _created(self, data: _Data, outcome: Outcome) -> _Created:
        request = self.request
        if outcome in SUCCESSES and request.operation in ("create", "update"):
            credential = self._credential(data)
            if credential is not None:
                return credential
        secret = self.response.secret
        if secret and secret.lease_id and not request.path.startswith("sys/"):
            return _Created("lease", secret.lease_id)
        return _NOTHING_CREATED

    def _credential(self, data: _Data) -> _Created | None:
        """Return the credential that a successful write has created, judging by its path and its mount's type."""
        path = self.request.path
        response = self.response
        wrapped = response.wrap_info.wrapped_accessor if response.wrap_info else ""
        if path.startswith("auth/token/create"):
            return _Created("token", response.auth.accessor if response.auth else wrapped)
        if path.startswith("auth/") and path.rstrip("/").endswith(("/secret-id", "/custom-secret-id")):
            return _Created("secret-id", str(data.secret_id_accessor or wrapped))
        is_issued = data.serial_number or response.wrap_info
        if is_issued and self.request.mount_type in ("pki", "ssh") and _ISSUING.search(path):
            return _Created("certificate", str(data.serial_number))
        # Without a lease, nothing tells whether a cloud's engine has issued a session. So each such write counts as one.
        has_lease = response.secret not in (None, _Secret())
        if self.request.mount_type in ("aws", "gcp") and not has_lease:
            return _Created("session")
        return None


def _split_path(request: _Request) -> _SplitPath:
    """Split the path of a request. If the record names no mount, the mount ends before the path's first section."""
    path = request.path
    mount = request.mount_point
    if not path.startswith(mount):  # The mount point may begin with the namespace, which the path lacks.
        mount = mount.removeprefix(request.namespace.path)
    if request.mount_type not in ("kv", ""):
        return _SplitPath(mount)
    # The match begins with the slash that ends the mount.
    found = _KV_SECTION.match(path, len(mount) - 1) if mount else _KV_SECTION.search(path)
    if found is None:
        return _SplitPath(mount)
    return _SplitPath(path[: found.start() + 1], found["section"], path[found.end() :])


def _objects_of_lookup(refused: str, namespace: str) -> Iterator[tuple[str, set[str]]]:
    """Yield the paths that a refused look-up of a mount may have been for.

    Nothing tells what the client would have sent next, whether the path is a folder, or where the mount's path ends. So
    the look-up counts as every operation, and a section of a versioned engine may follow any segment.
    """
    operations = set(_ALL_OPERATIONS)
    yield refused, operations
    name = _KV_SECTION.sub("/", refused.removeprefix(namespace), count=1)  # The web interface adds a section.
    segments = name.split("/", _LOOKUP_SEGMENTS_MAX)
    yield namespace + "/".join(segments), operations
    for at, folder in product(range(1, len(segments)), ("data", "metadata")):
        yield namespace + "/".join([*segments[:at], folder, *segments[at:]]), operations


def _version_in(data: _Data) -> int:
    """Return the version of a kv secret; 0 if there is none. A secret's own key "metadata" may hold anything."""
    if not isinstance(data.metadata, dict):
        return 0
    version = data.metadata.get("version")
    if type(version) is int and 0 < version < 1 << 63:
        return version
    return 0


def _token_namespace_id(auth: _Auth) -> str:
    """Return the namespace of the last policy that granted the request; "" for the root namespace, or without one."""
    policies = auth.policy_results.granting_policies
    if not policies:
        return ""
    namespace_id = policies[-1].namespace_id
    return "" if namespace_id == "root" else namespace_id


_decode: Final = json.Decoder(Record, float_hook=float).decode


def record_of(line: bytes) -> Record | None:
    """Return the record at the end of a line, after any prefix or syslog header; None if there is none."""
    try:
        return _decode(line[line.find(b"{") :])
    except ValueError, RecursionError:
        text = line.decode(errors="replace")
    for start in islice(_START.finditer(text), _STARTS_MAX):
        with suppress(ValueError, RecursionError):
            return _decode(text[start.start() :])
    return None


def is_cut(line: bytes) -> bool:
    """Tell whether a line starts a record, and does not end it. One without its line feed may still be being written."""
    is_open = line.endswith(b"\n") and not line.rstrip().endswith(b"}")
    return is_open and _START.search(line.decode(errors="replace")) is not None
