"""Which of the credentials that somebody got from a mount are still good, and the command that replaces or ends each.

This is for a person who is leaving; "they" in the messages is that person. The input is the person's requests from the audit
logs (`Row`). Each is compared with the mount's present state: a static role's password, for example, is still good unless it
was rotated after the request. The output is one `Left` for each credential that remains.

A credential counts as good unless its end is certain. For some, the server cannot tell whether they were replaced. Those stay
in the output until the client names their paths in the request's `replaced` (`remaining.py`).

The log has most values only as keyed hashes. A row's *handle* is the id of the credential that its request has created, such
as an accessor or a serial number, in the form in which it was logged. Its *fingerprints* are digests of the logged data
(`audit_logs/search/fingerprints.py`). To compare a present value with either, it is hashed like the log (`_logged_forms`).

The mount's state is read with the client's own rights (`_ask`). The paths of the rows need no such check, because the audit
search has already shown them to the client.
"""

import re
from collections.abc import AsyncIterator, Collection, Iterator
from typing import Any, Final, NamedTuple

from msgspec import Struct, structs

from conclave.audit_logs.search.periods import to_second
from conclave.audit_logs.search.query import Row
from conclave.core.context.equivalents import permits
from conclave.core.leases.store import leases_of
from conclave.core.request.inner_reads import InnerRead, plain_data
from conclave.core.routing.mounts import Mount
from conclave.core.seal.batch_keys import accepted_until_ns
from conclave.core.state.view import StateView
from conclave.core.tokens.store import NEVER_NS
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import parse_rfc3339, rfc3339
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.engine.reports import Certificates
from conclave.sdk.errors import NotFound, RequestError
from conclave.system.access.audit_search.members import is_logged_as
from conclave.system.access.exposure.changed_keys import UNCHANGED, since_records, since_versions
from conclave.system.access.exposure.entered import entered, role_of_id, user_of
from conclave.system.access.people import command_in
from conclave.system.access.reader import PIECE, Reader

# A `Row` can stand for a *group* of requests: reads of one path, or writes to it. `time_ns` is then the time of the last
# request, and `first_ns` that of the first one. For a single request, `first_ns` is 0.

NOT_CHECKED: Final = "not checked"
_GONE: Final = "it is moved or deleted; replace it where it is used"
_NOT_COMPARED: Final = "the values that they saw cannot be compared; replace what is secret, also where it is used"
_WITHOUT_VALUES: Final = re.compile(r"config$|(?:(?:detailed-)?metadata|subkeys|(?:un)?delete|destroy|rotate)/")
"""The paths within a kv-v2 mount whose requests show no value of a secret, such as "metadata/shop/db"."""
_ONLY_WRITTEN: Final = ("delete/", "undelete/", "destroy/", "rotate/")
"""Those of these paths that kv-v2 serves no read of."""
_GONE_VERSION: Final = 0
"""Among the versions that somebody has seen, it stands for those that are gone. Real versions start at 1."""
_REWRAP: Final = "rotate the key, and rewrap its data"
_UNLIMITED: Final = None
_MOUNT_MAX_TTL: Final = 0
"""This and `_UNLIMITED` are the special values of `_ByHand.hours_max`."""


class _StaticFolders(NamedTuple):
    """Where an engine has the password of a static role, and the role itself."""

    credentials: str
    role: str


_STATIC: Final = {
    "database": _StaticFolders(credentials="static-creds", role="static-roles"),
    "ldap": _StaticFolders(credentials="static-cred", role="static-role"),
}


class _ByHand(NamedTuple):
    """A credential that no command ends.

    Attributes:
        request: a pattern for "read PATH" or "write PATH", with the path within the mount.
        hours_max: the longest that it lasts; `_UNLIMITED` if it never expires, or `_MOUNT_MAX_TTL` for the mount's
            `max_lease_ttl`.
    """

    engine: str
    request: str
    hours_max: int | None
    advice: str


_BY_HAND: Final = (
    _ByHand(
        "aws",
        r"\w+ (?:creds|sts)/.+",
        36,
        "if it is a session, it outlives its lease; revoke the role's sessions in IAM",
    ),
    _ByHand(
        "aws",
        r"read static-creds/.+",
        _UNLIMITED,
        "unless the key was rotated since, delete the static role and write it again",
    ),
    _ByHand("gcp", r"\w+ (?:token/.+|.+/token)", 12, "an access token cannot be revoked"),
    _ByHand(
        "identity", r"read oidc/client/.+", _UNLIMITED, "to replace its secret, delete the client and write it again"
    ),
    _ByHand("identity", r"read oidc/token/.+", _MOUNT_MAX_TTL, "an identity token verifies until it expires"),
    _ByHand(
        "identity",
        r"write mfa/method/totp/admin-generate",
        _UNLIMITED,
        "destroy the TOTP seeds that they made for others",
    ),
    _ByHand(
        "kubernetes", r"\w+ creds/.+", _MOUNT_MAX_TTL, "the token of an existing service account outlives its lease"
    ),
    _ByHand("kubernetes-signer", r"write sign", _MOUNT_MAX_TTL, "a signed token verifies until it expires"),
    _ByHand(
        "pki",
        r"write (?:.+/exported|config/ca|keys/import|.+/import/bundle)",
        _UNLIMITED,
        "replace the CA that has this key",
    ),
    _ByHand(
        "pki",
        r"write (?:.+/)?new-eab",
        _UNLIMITED,
        "delete the binding key, or revoke the ACME account that has used it",
    ),
    _ByHand(
        "ssh",
        r"\w+ (?:sign|issue)/.+",
        _MOUNT_MAX_TTL,
        "an SSH certificate works until it expires, or hosts list it in RevokedKeys",
    ),
    _ByHand(
        "ssh", r"write (?:config/ca|issuers/import.*)", _UNLIMITED, "if they supplied the private key, replace the CA"
    ),
    _ByHand("system", r"read raw/.+", _UNLIMITED, "replace the secrets in this record"),
    _ByHand("system", r"write events/webhooks/[^/]+(?:/rotate)?", _UNLIMITED, "rotate the webhook's signing secret"),
    _ByHand("totp", r"write keys/.+", _UNLIMITED, "replace the seed, also where its codes are accepted"),
    _ByHand("transit", r"read (?:backup|(?:byok-)?export(?!/public-key/|/certificate-chain/))/.+", _UNLIMITED, _REWRAP),
    _ByHand("transit", r"write (?:keys/.+/import(?:_version)?|restore(?:/.+)?)", _UNLIMITED, _REWRAP),
    _ByHand(
        "transit",
        r"write (?:datakey/plaintext|derive-key)/.+",
        _UNLIMITED,
        "encrypt the data again with a new data key",
    ),
)


class Left(Struct, frozen=True):
    """A credential that remains, as a row of the response. `command` replaces or ends it, and is empty if there is none.

    Attributes:
        needs_naming: whether only the client can tell that it is replaced, so that it stays until `replaced` names it.
    """

    kind: str
    path: str
    detail: str
    command: str = ""
    needs_naming: bool = False

    @property
    def is_unchanged(self) -> bool:
        return self.detail.endswith(f"; {UNCHANGED}")

    def shown(self) -> dict[str, str]:
        return {"kind": self.kind, "path": self.path, "detail": self.detail, "command": self.command}


def without_mount(row: Row) -> Left | None:
    """Return what may remain of a request whose mount has since been moved or removed; None if it gave nothing lasting."""
    # The row does not say where the mount's path ended, so the path within the mount may start after any slash.
    paths = [row.path[slash.end() :] for slash in re.finditer("/", row.path)]
    # The type does not tell kv's version. A path such as "secret/metadata/db" is taken for version 2, where it shows no
    # value. But "secret/config" counts, because that is a common name for a secret in version 1.
    within_mount = row.path.partition("/")[2]
    is_without_values = within_mount != "config" and _WITHOUT_VALUES.match(within_mount) is not None
    if row.operation == "read" and within_mount.startswith(_ONLY_WRITTEN):
        is_without_values = False  # The segment must belong to the mount's path, or to a secret's name.
    is_secret = row.mount_type in ("kv", "generic") and not is_without_values
    if not is_secret and not _may_be_credential(row, paths):
        return None
    kind = "secret" if is_secret else "credential"
    detail = _unchecked("its mount is moved or removed; replace it where it is used")
    return Left(kind, row.namespace + row.path, _got(row, detail), needs_naming=True)


def _may_be_credential(row: Row, paths: list[str]) -> bool:
    """Tell whether a request may have given a lasting credential, if any of `paths` is its path within the mount."""
    engine = row.mount_type
    for path in paths:
        if any(each.hours_max is _UNLIMITED for each in _by_hand(engine, row, path)):
            return True
        if entered(engine, row, path) or role_of_id(engine, row, path):
            return True
    # A segment of the path may show a static role's password. For any other engine, it may show an AppRole's role id.
    segment = _STATIC[engine].credentials if engine in _STATIC else "role-id"
    return segment in row.path.split("/") or row.created in ("secret-id", "certificate")


class _Verdict(NamedTuple):
    """What has become of a kv secret, and the command that replaces it, without the path; empty if there is none."""

    detail: str
    command: str = ""


class _Collected(Struct):
    """The rows of one mount that are checked together."""

    secrets: dict[str, list[Row]] = {}  # by name
    secret_ids: dict[str, dict[str, Row]] = {}  # by role and handle
    certificates: dict[str, Row] = {}  # by handle

    def take(self, engine: str, row: Row, path: str) -> bool:
        """Keep a row if it fits here, and tell whether it does. `path` is within the mount."""
        if row.created == "secret-id":
            self.secret_ids.setdefault(path.rpartition("/")[0], {})[row.handle] = row
        elif row.created == "certificate" and engine == "pki":
            self.certificates[row.handle or row.request_id] = row
        elif engine == "kv":
            self.secrets.setdefault(path, []).append(row)
        elif engine == "kv-v2" and not _WITHOUT_VALUES.match(path):
            name = path.removeprefix("data/")  # A path from before an upgrade has no "data/".
            self.secrets.setdefault(name, []).append(row)
        else:
            return False
        return True


class Exposure:
    """Checks the person's requests to one mount against its present state.

    Args:
        own_logins: the mount accessor and the name of each login of the person. Those are blocked, so a password that the
            person has set for one of them is not reported.
    """

    def __init__(self, reader: Reader, mount: Mount, own_logins: Collection[tuple[str, str]]) -> None:
        self._own_logins = own_logins
        self._reader = reader
        self._view = reader.view
        self._mount = mount
        self._logged_forms = is_logged_as(reader.view.root)

    async def left(self, rows: list[Row]) -> AsyncIterator[Left]:
        """Yield what remains of these responses. Those about one secret, role or CA are checked together, at the end."""
        collected = _Collected()
        async for row in cooperatively(rows, PIECE):
            path = row.path.removeprefix(self._mount.path)
            is_collected = collected.take(self._mount.engine_key, row, path)
            if not is_collected:
                of_role = await self._of_role(row, path)
                if of_role:
                    yield of_role
            for each in self._others(row, path):
                yield each
            async for each in self._entered(row, path):
                yield each
        async for name, uses in cooperatively(collected.secrets.items(), 1):
            yield await self._secret(name, uses)
        for role, by_handle in collected.secret_ids.items():
            async for each in self._secret_ids(role, by_handle):
                yield each
        async for each in self._certificates(collected.certificates):
            yield each

    async def _of_role(self, row: Row, path: str) -> Left | None:
        # Check the two credentials that belong to a role: the password of a static role, and the role id of an AppRole.
        engine = self._mount.engine_key
        folder, _, name = path.partition("/")
        if engine in _STATIC and folder == _STATIC[engine].credentials:
            role = await self._ask(f"{_STATIC[engine].role}/{name}")
            if role is None:
                return self._unchecked_credential(row, "the role is deleted; change the account's password")
            # A role that could not be read is `{}`, and so counts as not rotated.
            if not _is_after(role.get("last_vault_rotation"), row.time_ns):
                rotation = f"{self._mount.path}rotate-role/{name}"
                return self._left("secret", row, "the password of a static role", "write", "-f", rotation)
        if role_path := role_of_id(engine, row, path):
            role = await self._ask(role_path)
            if role is None or role.get("bind_secret_id"):  # The role is gone, or its role id alone cannot log in.
                return None
            role_id = await self._ask(f"{role_path}/role-id")
            # The role id still counts if it cannot be compared with the logged one, or if it is the same.
            if not (role_id and row.fingerprints) or since_records([row], role_id, self._logged_forms) == UNCHANGED:
                return self._unchecked_credential(row, "the role needs no secret id; give it a new role id")
        return None

    async def _secret(self, name: str, uses: list[Row]) -> Left:
        if self._mount.engine_key == "kv":
            verdict = await self._unversioned(name, uses)
        else:
            verdict = await self._versioned(name, uses)
        words = (verdict.command, self._mount.path + name) if verdict.command else ()
        return structs.replace(self._left("secret", uses[0], verdict.detail, *words), needs_naming=True)

    async def _unversioned(self, name: str, uses: list[Row]) -> _Verdict:
        if (data := await self._ask(name)) is None:
            return _Verdict(_unchecked(_GONE))
        return _Verdict(self._by_log(uses, data), "kv edit")

    def _by_log(self, uses: list[Row], data: dict[str, Any]) -> str:
        # Say which keys of a secret's present data have changed, by comparing it with the fingerprints in the log.
        if not (data and all(row.fingerprints for row in uses)):
            return _unchecked(_NOT_COMPARED)
        return since_records(uses, data, self._logged_forms)

    async def _versioned(self, name: str, uses: list[Row]) -> _Verdict:
        if (metadata := await self._ask(f"metadata/{name}")) is None:
            return _Verdict(_unchecked(_GONE))
        if not metadata:  # It could not be read.
            return _Verdict(NOT_CHECKED, "kv edit")
        versions = {int(number): each for number, each in metadata["versions"].items()}
        seen: set[int] = set()
        for row in uses:
            seen |= _seen(row, metadata["created_time"], versions)
        current = await self._ask(f"data/{name}")  # It is empty if the client may not read it.
        if current is None or (current and current["data"] is None):  # The current version is deleted.
            return _Verdict(_about_deleted(seen, versions))
        if metadata["current_version"] in seen:
            return _Verdict(UNCHANGED, "kv rotate" if metadata.get("generate") else "kv edit")
        if _is_created_after(metadata["created_time"], uses):
            return _Verdict(_unchecked("it was moved or deleted in between; replace it where it is used"), "kv edit")
        # The secret has a newer version than those that they saw. To name the changed keys, compare it with those versions
        # if all can still be read, and otherwise with the log.
        if current and seen <= versions.keys():
            earlier = await self._data_of(name, seen)
            if earlier is not None:
                return _Verdict(since_versions(earlier, current["data"]), "kv edit")
        return _Verdict(self._by_log(uses, current.get("data", {})), "kv edit")

    async def _data_of(self, name: str, numbers: set[int]) -> list[dict[str, Any]] | None:
        """Return the data of these versions; None if one cannot be read."""
        found = []
        async for number in cooperatively(numbers, 1):
            version = await self._ask(f"data/{name}", version=number)
            if not version or version["data"] is None:
                return None
            found.append(version["data"])
        return found

    async def _entered(self, row: Row, path: str) -> AsyncIterator[Left]:
        # Yield the credentials that they know because this request has set them, such as another user's password.
        engine = self._mount.engine_key
        for advice in entered(engine, row, path):
            # A password in userpass does not count if it is that of their own login, or if its user is deleted.
            if user := user_of(engine, path):
                is_own = (self._mount.accessor, user) in self._own_logins
                if is_own or await self._ask(f"users/{user}") is None:
                    continue
            yield self._unchecked_credential(row, advice)

    def _others(self, row: Row, path: str) -> Iterator[Left]:
        # Yield a lease that still exists, a batch token that may still work, and the credentials of `_BY_HAND`.
        if row.created == "lease" and leases_of(self._view).lookup(row.handle):
            yield self._left("lease", row, "its account still exists", "lease revoke", "-sync", row.handle)
        is_batch_token = row.created == "token" and not row.handle  # A batch token has no accessor.
        if is_batch_token and self._may_last(row) and _accepts_batch_token(self._view, row):
            detail = "a batch token; if it is an orphan, it works until it expires. The command ends ALL batch tokens"
            yield Left("token", row.namespace + row.path, detail, "conclave operator rotate -revoke-batch-tokens")
        for credential in _by_hand(self._mount.engine_key, row, path):
            if credential.hours_max is None:  # `_UNLIMITED`
                yield self._unchecked_credential(row, credential.advice)
            elif self._may_last(row, credential.hours_max):
                kind = "certificate" if self._mount.engine_key == "ssh" else "credential"
                yield self._left(kind, row, credential.advice)

    async def _secret_ids(self, role: str, rows: dict[str, Row]) -> AsyncIterator[Left]:
        # Yield those of the role's present secret ids that they have created. `rows` is by the logged form of the accessors.
        show = command_in(self._view, "access show", self._mount.path + role)
        self._reader.note(f"Tokens from their secret ids look like the application's own. Review them: {show}")
        async for accessor in self._listed(f"{role}/secret-id/"):
            for handle in self._logged_forms(accessor) & rows.keys():
                route = f"{role}/secret-id-accessor/"
                if await self._ask(route + "lookup", Operation.UPDATE, secret_id_accessor=accessor) is not None:
                    words = f"{self._mount.path}{route}destroy", f"secret_id_accessor={accessor}"
                    yield self._left("secret-id", rows[handle], "tokens from it outlive it", "write", *words)

    async def _certificates(self, rows: dict[str, Row]) -> AsyncIterator[Left]:
        """Yield the certificates that may still be valid. `rows` is by the logged form of their serial numbers."""
        view = self._view
        engine = view.engine_of(self._mount)
        if not (rows and engine):
            return
        stored = dict[str, Row]()  # by serial number
        unmatched = dict(rows)
        async for serial in self._listed("certs/"):
            for handle in self._logged_forms(serial) & unmatched.keys():
                stored[serial] = unmatched.pop(handle)
        # The engine declares for reports how to find the valid certificates that it has issued. That is reused here.
        issued = next(each for each in engine.reported if isinstance(each, Certificates) and each.area == "cert/")
        certificates = issued.find(view.mount_storage(self._mount.uuid), "", view.wall_ns, NEVER_NS)
        async for valid in cooperatively(certificates, PIECE):
            if valid and valid.id in stored:
                detail = f"{valid.common_name}, valid until {rfc3339(valid.expires_ns)}"
                words = f"{self._mount.path}revoke", f"serial_number={valid.id}"
                yield self._left("certificate", stored[valid.id], detail, "write", *words)
        for row in filter(self._may_last, unmatched.values()):
            yield self._left("certificate", row, "its serial number is unknown; it may be valid until it expires")

    def _left(self, kind: str, row: Row, detail: str, *command: str) -> Left:
        words = command_in(self._view, *command) if command else ""
        return Left(kind, row.namespace + row.path, _got(row, detail), words)

    def _unchecked_credential(self, row: Row, advice: str) -> Left:
        return structs.replace(self._left("credential", row, _unchecked(advice)), needs_naming=True)

    def _may_last(self, row: Row, hours: int = _MOUNT_MAX_TTL) -> bool:
        # Tell whether a credential from this request is still valid, if it lasts for `hours`.
        if hours == _MOUNT_MAX_TTL:
            seconds = self._reader.ctx.for_mount(self._mount).mount.max_lease_ttl_seconds
        else:
            seconds = hours * 3600
        return row.time_ns + seconds * NANOSECONDS > self._view.wall_ns

    async def _listed(self, path: str) -> AsyncIterator[str]:
        listing = await self._ask(path, Operation.LIST) or {}
        async for name in cooperatively(listing.get("keys", ()), PIECE):
            yield name

    async def _ask(self, path: str, requested: Operation = Operation.READ, **fields: object) -> dict[str, Any] | None:
        """Return the data of a request to the mount that changes nothing.

        The result is None if the object does not exist. It is `{}` if the client may not send the request, or if that has
        failed; the response then gets a note that the check is incomplete.
        """
        runtime = self._reader.ctx.runtime
        read = InnerRead(self._view, runtime, self._mount, path.removesuffix("/"), requested, fields=fields)
        try:
            if permits(self._reader.ctx, self._mount.path + path, requested, fields):
                return plain_data(await read.response())
        except NotFound:
            return None
        except RequestError:
            pass
        self._reader.note(
            f"Your token could not check all that they got from {self._view.namespace.path}{self._mount.path}."
        )
        return {}


def _about_deleted(seen: set[int], versions: dict[int, dict[str, Any]]) -> str:
    """Return the detail for a secret whose current version is deleted."""
    last = max((each for each in seen & versions.keys() if not versions[each]["destroyed"]), default=0)
    if not last:
        return _unchecked(_GONE)
    return f"deleted, but version {last} can come back; change it where it is used, and destroy it"


def _is_created_after(created: str, uses: list[Row]) -> bool:
    """Tell whether a secret is younger than a request for it: it was deleted or moved, and created again."""
    return any(_is_after(created, row.first_ns or row.time_ns) for row in uses)


def _seen(row: Row, created: str, versions: dict[int, dict[str, Any]]) -> set[int]:
    """Return the versions of a secret that a group of requests has read or written, perhaps with `_GONE_VERSION`."""
    seen = {*row.versions, row.version} - {0}  # A request without a version has 0.
    if len(row.versions) == Row.VERSIONS_MAX:  # The row has only its lowest versions, and its highest one.
        seen.add(_GONE_VERSION)
        seen.update(each for each in versions if row.versions[-1] < each < row.version)
    # Unless the row is a read that names its version, only the time tells what they saw: each version that was the newest
    # at some time between the group's first and last request.
    # `first` and `last` are `_GONE_VERSION` if no version from that time is left.
    if not (row.version and row.operation == "read"):
        first = max(_versions_until(versions, row.first_ns or row.time_ns), default=_GONE_VERSION)
        last = max(_versions_until(versions, row.time_ns), default=_GONE_VERSION)
        seen.add(first)
        seen.update(each for each in versions if first <= each <= last)
    # If the secret was created again since the first request, the logged numbers may be those of the former secret. Then
    # only versions count that existed at the last request.
    if _is_created_after(created, [row]):
        return {_GONE_VERSION} | (seen & _versions_until(versions, row.time_ns))
    return seen


def _versions_until(versions: dict[int, dict[str, Any]], time_ns: int) -> set[int]:
    return {number for number, each in versions.items() if not _is_after(each["created_time"], time_ns)}


def _by_hand(engine: str, row: Row, path: str) -> list[_ByHand]:
    verb = "read" if row.operation == "read" else "write"
    request = f"{verb} {path}"
    return [each for each in _BY_HAND if each.engine == engine and re.fullmatch(each.request, request)]


def _got(row: Row, detail: str) -> str:
    return f"got {to_second(row.time_ns)}; {detail}"


def _unchecked(advice: str) -> str:
    return f"{NOT_CHECKED}: {advice}. Then name its path in -replaced"


def _is_after(time: str | None, time_ns: int) -> bool:
    return time is not None and parse_rfc3339(time) > time_ns


def _accepts_batch_token(view: StateView, row: Row) -> bool:
    # A batch token is encrypted with the key of one term of the keyring, and works only while that key validates tokens
    # (`core/seal/batch_keys.py`). The log does not name the term, so each key counts that existed at the request.
    terms = view.barrier.keyring.terms
    earlier = (term for term, key in terms.items() if view.to_wall(key.install_time_ns) <= row.time_ns)
    return any(accepted_until_ns(view, term) > view.now_ns for term in earlier)
