"""Which of the credentials that somebody got from a mount are still good, and the command that replaces or ends each.

Whatever the client may not check counts as still good. The audit search has already shown it the path.
"""

import inspect
import re
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any, Final

from msgspec import Struct, json

from conclave.core.audit.search.query import Row
from conclave.core.context.equivalents import permits
from conclave.core.context.own_reads import OwnRead
from conclave.core.leases.store import leases_of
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
from conclave.system.access.people import command_in
from conclave.system.access.reader import PIECE, Reader, run_handler
from conclave.system.audit_search.members import is_logged_as

_STATIC: Final = {"database": ("static-creds", "static-roles"), "ldap": ("static-cred", "static-role")}
"""By engine: the folders of a static role's password, and of the role."""
_BY_HAND: Final = (
    ("aws", r"(?:creds|sts)/.+", 36, "if it is a session, it outlives its lease; revoke the role's sessions in IAM"),
    ("aws", r"static-creds/.+", None, "unless the key was rotated since, delete the static role and write it again"),
    ("gcp", r"token/.+|.+/token", 12, "an access token cannot be revoked"),
    ("identity", r"oidc/client/.+", None, "to replace its secret, delete the client and write it again"),
    ("identity", r"oidc/token/.+", 0, "an identity token verifies until it expires"),
    ("kubernetes", r"creds/.+", 0, "the token of an existing service account outlives its lease"),
    ("ssh", r"(?:sign|issue)/.+", 0, "an SSH certificate works until it expires, or hosts list it in RevokedKeys"),
    ("transit", r"backup/.+|export/(?!public-key/|certificate-chain/).+", None, "rotate the key, and rewrap its data"),
)
"""What no command ends: the engine, the path, the most hours that it lasts (0: the mount's; None: any), and advice."""


class Left(Struct, frozen=True):
    """A row of the response. The command is empty if there is none."""

    kind: str
    path: str
    detail: str
    command: str = ""


class Exposure:
    """One mount. `written` has the times of the last writes to unversioned secrets, by their whole paths."""

    def __init__(self, reader: Reader, mount: Mount, written: Mapping[str, int]) -> None:
        self._reader = reader
        self._view = reader.view
        self._mount = mount
        self._written = written
        self._spellings = is_logged_as(reader.view.root)

    async def left(self, rows: list[Row]) -> AsyncIterator[Left]:
        """Yield what remains of these responses."""
        secret_ids: dict[str, dict[str, Row]] = {}
        certificates: dict[str, Row] = {}
        async for row in cooperatively(rows, PIECE):
            path = row.path.removeprefix(self._mount.path)
            if row.created == "secret-id":
                secret_ids.setdefault(path.rpartition("/")[0], {})[row.handle] = row
            elif row.created == "certificate" and self._mount.engine_key == "pki":
                certificates[row.handle or row.request_id] = row
            elif secret := await self._secret(row, path):
                yield secret
            for each in self._others(row, path):
                yield each
        for role, by_handle in secret_ids.items():
            async for each in self._secret_ids(role, by_handle):
                yield each
        async for each in self._certificates(certificates):
            yield each

    async def _secret(self, row: Row, path: str) -> Left | None:
        engine, (folder, _, name) = self._mount.engine_key, path.partition("/")
        if engine == "kv-v2" and folder not in ("config", "metadata", "subkeys"):
            return await self._versioned(row, name if folder == "data" else path)  # or from before an upgrade
        if engine == "kv" and self._written.get(row.namespace + row.path, 0) < row.time_ns:
            exists = await self._ask(path) is not None
            return self._left("secret", row, "no later write is logged", "kv edit", row.path) if exists else None
        if engine in _STATIC and folder == _STATIC[engine][0]:
            role = await self._ask(f"{_STATIC[engine][1]}/{name}")
            if role is None:
                return self._left("credential", row, "the role is deleted; change the account's password")
            if not _is_after(role.get("last_vault_rotation"), row):
                rotation = f"{self._mount.path}rotate-role/{name}"
                return self._left("secret", row, "the password of a static role", "write", "-f", rotation)
        return None

    async def _versioned(self, row: Row, name: str) -> Left | None:
        """A patch or a rollback keeps values in a new version, so the values decide if the client may read them."""
        if (metadata := await self._ask(f"metadata/{name}")) is None:
            return None
        path, versions = self._mount.path + name, metadata.get("versions", {})
        earlier = [int(number) for number, each in versions.items() if not _is_after(each["created_time"], row)]
        logged = row.version if row.operation == "read" else 0  # A write's row has that of an earlier read.
        seen = min(logged or NEVER_NS, max(earlier, default=0))
        if (current := await self._ask(f"data/{name}")) is None or (current and current["data"] is None):
            can_return = str(seen) in versions and not versions[str(seen)]["destroyed"]
            advice = f"deleted, but version {seen} can come back; change it where it is used, and destroy it"
            return self._left("secret", row, advice) if can_return else None
        if not metadata or seen == metadata["current_version"]:
            command = "kv rotate" if metadata.get("generate") else "kv edit"
            return self._left("secret", row, "unchanged" if metadata else "not checked", command, path)
        before = await self._ask(f"data/{name}", version=seen) if seen and current else None
        values = list(((before or {}).get("data") or {}).values())
        kept = sorted(key for key, value in current.get("data", {}).items() if value in values)
        return self._left("secret", row, f"unchanged keys: {', '.join(kept)}", "kv edit", path) if kept else None

    def _others(self, row: Row, path: str) -> Iterator[Left]:
        if row.created == "lease" and leases_of(self._view).lookup(row.handle):
            yield self._left("lease", row, "its account still exists", "lease revoke", "-sync", row.handle)
        if row.created == "token" and not row.handle and self._may_last(row) and _accepts_batch_token(self._view, row):
            detail = "a batch token; if it is an orphan, it works until it expires. The command ends ALL batch tokens"
            yield Left("token", row.namespace + row.path, detail, "conclave operator rotate -revoke-batch-tokens")
        for engine, pattern, hours, advice in _BY_HAND:
            fits = engine == self._mount.engine_key and re.fullmatch(pattern, path)
            if fits and (hours is None or self._may_last(row, hours)):
                yield self._left("certificate" if engine == "ssh" else "credential", row, advice)

    async def _secret_ids(self, role: str, rows: dict[str, Row]) -> AsyncIterator[Left]:
        show = command_in(self._view, "access show", self._mount.path + role)
        self._reader.note(f"Tokens from their secret ids look like the application's own. Review them: {show}")
        async for accessor in self._listed(f"{role}/secret-id/"):
            for handle in self._spellings(accessor) & rows.keys():
                route = f"{role}/secret-id-accessor/"
                if await self._ask(route + "lookup", Operation.UPDATE, secret_id_accessor=accessor) is not None:
                    words = f"{self._mount.path}{route}destroy", f"secret_id_accessor={accessor}"
                    yield self._left("secret-id", rows[handle], "tokens from it outlive it", "write", *words)

    async def _certificates(self, rows: dict[str, Row]) -> AsyncIterator[Left]:
        view, engine, stored = self._view, self._view.engine_of(self._mount), dict[str, Row]()
        if not (rows and engine):
            return
        async for serial in self._listed("certs/"):
            for handle in self._spellings(serial) & rows.keys():
                stored[serial] = rows.pop(handle)
        issued = next(each for each in engine.reported if isinstance(each, Certificates) and each.area == "cert/")
        async for valid in cooperatively(
            issued.find(view.mount_storage(self._mount.uuid), "", view.wall_ns, NEVER_NS), PIECE
        ):
            if valid and valid.id in stored:
                detail = f"{valid.common_name}, valid until {rfc3339(valid.expires_ns)}"
                words = f"{self._mount.path}revoke", f"serial_number={valid.id}"
                yield self._left("certificate", stored[valid.id], detail, "write", *words)
        for row in filter(self._may_last, rows.values()):
            yield self._left("certificate", row, "its serial number is unknown; it may be valid until it expires")

    def _left(self, kind: str, row: Row, detail: str, *command: str) -> Left:
        detail = f"got {rfc3339(row.time_ns - row.time_ns % NANOSECONDS)}; {detail}"
        return Left(kind, row.namespace + row.path, detail, command_in(self._view, *command) if command else "")

    def _may_last(self, row: Row, hours: int = 0) -> bool:
        seconds = hours * 3600 or self._reader.ctx.for_mount(self._mount).mount.max_lease_ttl_seconds
        return row.time_ns + seconds * NANOSECONDS > self._view.wall_ns

    async def _listed(self, path: str) -> AsyncIterator[str]:
        async for name in cooperatively((await self._ask(path, Operation.LIST) or {}).get("keys", ()), PIECE):
            yield name

    async def _ask(self, path: str, requested: Operation = Operation.READ, **fields: object) -> dict[str, Any] | None:
        """Return the data of a request that changes nothing. It is None for a missing object, and empty if unknown."""
        read = OwnRead(self._view, self._reader.ctx.runtime, self._mount, path.removesuffix("/"))
        try:
            if (match := read.route(requested)) and permits(
                self._reader.ctx, self._mount.path + path, requested, fields
            ):
                outcome = run_handler(read.engine, match, read, fields)
                data = (await outcome if inspect.isawaitable(outcome) else outcome).data
                return json.Decoder(float_hook=float).decode(json.encode(data)) or {}
        except NotFound:
            return None
        except RequestError:
            pass
        self._reader.note(
            f"Your token could not check all that they got from {self._view.namespace.path}{self._mount.path}."
        )
        return {}


def _is_after(time: str | None, row: Row) -> bool:
    return time is not None and parse_rfc3339(time) > row.time_ns


def _accepts_batch_token(view: StateView, row: Row) -> bool:
    terms = view.barrier.keyring.terms
    earlier = (term for term, key in terms.items() if view.to_wall(key.install_time_ns) <= row.time_ns)
    return any(accepted_until_ns(view, term) > view.now_ns for term in earlier)
