"""Login MFA: a login that matches an enforcement gets its token only with a one-time code.

`core/identity/mfa.py` has the records. A *method* holds the settings of one kind of code, and an *authenticator* is an
entity's key for one method. An *enforcement* selects logins by their mount, entity or groups, and lists the methods that it
accepts.

The code comes with the login (`X-Vault-MFA`), or in a second request (`sys/mfa/validate`). No token exists in between:
the *unfinished login* is stored as a ticket, a record that can be redeemed once (`tickets.py`).

* Every matching enforcement must be satisfied, each by one of its methods.
* The use of a code shares a log entry with the token, so a code works once in the whole cluster.
* The second request checks the mount, the user, the entity and the enforcements again.
* An account can have several names, each with its own entity (`accounts.py`). The enforcements of all these entities apply,
  with these entities' codes.
* The leader limits the unfinished logins of an entity; a further one ends the oldest.
* Wrong codes are counted in the leader's memory, like failed logins (`core/login/lockout.py`), because a rejection writes
  nothing.

Source: Vault's page "Login MFA"; JSON measured on a real server.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct, structs

from conclave.core.identity.entities import Identities
from conclave.core.identity.mfa import RECORDS_MAX, TOTP, Authenticator, Method, MfaRecords
from conclave.core.login import accounts, issue, tickets
from conclave.core.routing.mounts import Mount
from conclave.core.state.http_settings import MFA_HEADER
from conclave.core.state.shared_table import SharedTable
from conclave.core.state.view import AREA_IDENTITY, StateView
from conclave.crypto.primitives import new_uuid
from conclave.formats.durations import NANOSECONDS
from conclave.formats.text import clean_value, one_word
from conclave.sdk.engine import Auth, Login, Request
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.records import WatchedRecords
lazy from conclave.sdk.auth.named_roles import role_path

type Codes = Sequence[tuple[str, str]]
"""Pairs of a method's id or name, and a code."""
type Demands = Mapping[str, Mapping[Method, str]]
"""By the names of the matching enforcements: their methods, each with the entity whose code it needs."""

PAUSE_SECONDS_MAX: Final = 900
"""The longest pause after wrong codes. The first lasts one period, and each further one twice as long."""
COUNTERS_MAX: Final = 100_000
"""Limit of the authenticators whose wrong codes are counted; the namespace with the most loses its oldest counter."""
WATCHED_NAMES_MAX: Final = 1000
"""Limit of a directory that `Login.confirm` lists, because both requests read it in one step: about 15 milliseconds."""
UNFINISHED_MAX: Final = 32
"""Limit of an entity's unfinished logins, because a password alone must not fill the storage."""
# A time step is the number of a code's period. With the largest skew, the previous, the current and the next one are valid.
_VALID_STEPS_MAX: Final = 3
_TICKET: Final = "mfa-login"
_UNFINISHED: Final = "This login is subject to MFA validation. Finish it with a request to sys/mfa/validate."


class UnfinishedLogin(Struct, frozen=True, array_like=True):
    """A login that waits for its codes. New fields go last, with defaults."""

    login: Login
    mount_accessor: str
    path: str
    remote_address: str
    entity_id: str
    digests: dict[str, bytes]  # of the auth method's records that `Login.confirm` has read, by path


class _BadCode(Exception):
    """A method is not satisfied; the message says why."""


def is_enforced(view: StateView) -> bool:
    """Whether there is any enforcement."""
    return bool(_records(view).enforcements())


def parse_codes(values: Iterable[str]) -> Codes:
    """Parse strings of the form `METHOD:CODE`; one string may have several, with commas between them."""
    parts = (part.partition(":") for part in ",".join(values).split(",", RECORDS_MAX))
    return [(clean_value(method), code) for method, _, code in parts if method]


class SecondFactors:
    """Checks the one-time codes of logins, on the leader."""

    def __init__(self) -> None:
        # By namespace and hash of a secret: the wrong codes in a row, and the end of the pause.
        self._failures = SharedTable[bytes, tuple[int, int]](COUNTERS_MAX)
        # By namespace and entity: the tickets of its unfinished logins.
        self._unfinished = SharedTable[str, list[str]](COUNTERS_MAX // UNFINISHED_MAX)

    def challenge(self, view: StateView, mount: Mount, login: Login, request: Request) -> tuple[Auth, list[str]] | None:
        """Confirm a login and apply the enforcements.

        Returns:
            None if it may have its token; otherwise an `auth` block that demands codes, and a warning.

        Raises:
            PermissionDenied: the codes in the header do not suffice, or the login has no valid entity.
        """
        # `confirm` is the auth method's check that the login is still valid. A function cannot be stored for the second
        # request. So the paths that it reads are noted, and the second request checks that their records are unchanged.
        storage = WatchedRecords(view.mount_storage(mount.uuid))
        if login.confirm is not None:
            login.confirm(storage)
        # An enforcement *covers* a mount if it applies to every login there. A *personal* one selects entities or groups,
        # so only the login's entity tells whether it matches.
        may_match = any(each.is_personal or each.covers(mount) for each in _records(view).enforcements().values())
        if not may_match:
            return None
        warnings = [_UNFINISHED]
        # This may write: it creates the entity of an unknown name, and sets the entity's external groups.
        entity_id, _, groups = issue.entity_of(view, mount.accessor, login, warnings)
        demands = _demands(view, mount, login, entity_id)
        if not demands:
            return None
        if not entity_id:
            raise PermissionDenied("this login needs a second factor, but has no entity")
        codes = parse_codes(request.passed_headers.get(MFA_HEADER, ()))
        if codes:
            try:
                self._satisfy(view, demands, codes)
            except PermissionDenied:
                raise PermissionDenied("permission denied") from None
            return None
        kept = structs.replace(login, confirm=None, groups=groups)
        watched = storage.paths
        # Even without `confirm`, the deletion of its role must end the login.
        if login.role and login.confirm is None:
            watched = [role_path(login.role)]
        digests = _digests(view, mount, watched)
        unfinished = UnfinishedLogin(kept, mount.accessor, request.path, request.remote_address, entity_id, digests)
        request_id = new_uuid(view.random)
        tickets.issue(view, _TICKET, request_id, unfinished)
        earlier = self._unfinished.get(view.namespace.id, entity_id) or []
        latest = tickets.keep_latest(view, earlier, _TICKET, request_id, UNFINISHED_MAX)
        self._unfinished.put(view.namespace.id, entity_id, latest)
        return _requirement(request_id, demands), warnings

    def finish(self, view: StateView, request_id: str, codes: Codes) -> tuple[Mount, UnfinishedLogin]:
        """Check the codes of an unfinished login, and return it with its mount. After a rejection, it stays unfinished.

        Raises:
            InvalidRequest: there is no such login.
            PermissionDenied: the codes do not suffice, or the login is no longer valid.
        """
        # This deletes the ticket. A rejection writes nothing, so the ticket then stays.
        unfinished = tickets.redeem(view, _TICKET, request_id, UnfinishedLogin)
        if unfinished is None:
            raise InvalidRequest("invalid request ID")
        mount = view.router.auth_mounts.get(unfinished.mount_accessor)
        if mount is None or not _is_current(view, mount, unfinished):
            raise PermissionDenied("the auth method, role or user of this login has changed; log in again")
        accounts.check_enabled(view, mount.accessor, unfinished.login)
        self._satisfy(view, _demands(view, mount, unfinished.login, unfinished.entity_id), codes)
        # A `ResumedLogin` does not set the entity's groups again, because a later login may have changed them.
        return mount, structs.replace(unfinished, login=issue.ResumedLogin(**structs.asdict(unfinished.login)))

    def _satisfy(self, view: StateView, demands: Demands, codes: Codes) -> None:
        """Spend the codes, and raise `PermissionDenied` unless each enforcement has a method with a valid one."""
        if len(codes) > RECORDS_MAX:
            raise InvalidRequest(f"a login has at most {RECORDS_MAX} codes")
        passed = set()
        problems = {}
        # Enforcements may share a method, whose code can be spent only once.
        distinct_demands = {pair for methods in demands.values() for pair in methods.items()}
        for method, entity_id in distinct_demands:
            given = [code for name, code in codes if name and name in (method.id, method.name)]
            try:
                self._spend(view, entity_id, method, given)
                passed.add(method)
            except _BadCode as error:
                problems[method] = f'method "{method.name or method.id}": {error}'
        for name, methods in demands.items():
            if passed.isdisjoint(methods):
                reasons = "; ".join(problems[method] for method in methods)
                raise PermissionDenied(f"failed to satisfy enforcement {name}. error: {reasons}")

    def _spend(self, view: StateView, entity_id: str, method: Method, given: Sequence[str]) -> None:
        """Check the one code that was given for a method, and store it as used; raises `_BadCode`."""
        if len(given) != 1:
            raise _BadCode("found multiple passcodes" if given else "MFA credentials not supplied")
        records = _records(view)
        authenticator = records.authenticators(entity_id).get(method.id)
        if authenticator is None:
            raise _BadCode(f'MFA secret not present in entity "{entity_id}"')
        key = authenticator.key
        now_ns = view.now_ns
        secret_hash = hashlib.sha256(key.secret).digest()
        _, paused_until_ns = self._failures.get(view.namespace.id, secret_hash) or (0, 0)
        if now_ns < paused_until_ns:
            seconds = -((now_ns - paused_until_ns) // NANOSECONDS)  # rounded up
            raise _BadCode(f"maximum TOTP validation attempts exceeded; try again in {seconds} seconds")
        code = one_word(given[0]).removeprefix("passcode=")
        step = key.matching_step(code, view.wall_ns, method.skew)
        if step is None:
            self._count_failure(view, secret_hash, method)
            raise _BadCode("failed to validate TOTP passcode")
        if step in authenticator.used_steps:
            raise _BadCode("code already used; wait for the next one")
        self._failures.remove(view.namespace.id, secret_hash)
        # The steps that were used last are kept, not the highest ones. Otherwise, steps from a time when the clock was ahead
        # would displace the present ones, whose codes could then be used again.
        used_steps = [*authenticator.used_steps, step][-2 * _VALID_STEPS_MAX :]
        records.set_authenticator(entity_id, method.id, Authenticator(key, used_steps))

    def _count_failure(self, view: StateView, secret_hash: bytes, method: Method) -> None:
        earlier_count, _ = self._failures.get(view.namespace.id, secret_hash) or (0, 0)
        count = earlier_count + 1
        full_rounds, attempts_in_round = divmod(count, method.max_validation_attempts)
        pause_seconds = 0
        if attempts_in_round == 0:  # This failure was the last attempt of a round.
            pause_seconds = min(method.period_seconds << (full_rounds - 1), PAUSE_SECONDS_MAX)
        self._failures.put(view.namespace.id, secret_hash, (count, view.now_ns + pause_seconds * NANOSECONDS))


def _records(view: StateView) -> MfaRecords:
    return MfaRecords(view.area(AREA_IDENTITY))


def _demands(view: StateView, mount: Mount, login: Login, own_id: str) -> Demands:
    """Return the demands of all entities of an account. A method takes one code: that of the first entity that needs it."""
    identities = Identities.of(view)
    records = _records(view)
    methods = records.methods()
    first_entity_by_method = dict[str, str]()
    demands = dict[str, dict[Method, str]]()
    for entity_id in dict.fromkeys((own_id, *accounts.entities_of(view, mount.accessor, login))):
        entity = identities.entity(entity_id)
        # The names of the enforcements that select this entity, one that was merged into it, or one of its groups.
        personal_enforcements = set() if entity is None else records.naming(identities.ids_of(entity))
        for name, enforcement in records.enforcements().items():
            if enforcement.covers(mount) or name in personal_enforcements:
                demands[name] = {
                    methods[method_id]: first_entity_by_method.setdefault(method_id, entity_id)
                    for method_id in enforcement.mfa_method_ids
                }
    return demands


def _requirement(request_id: str, demands: Demands) -> Auth:
    """Return an `auth` block without a token that lists the acceptable methods."""

    def shown(method: Method) -> dict[str, Any]:
        return {"type": TOTP, "id": method.id, "uses_passcode": True} | ({"name": method.name} if method.name else {})

    constraints = {name: {"any": [shown(method) for method in methods]} for name, methods in demands.items()}
    return Auth(
        client_token="",
        accessor="",
        policies=None,
        metadata=None,
        lease_duration=0,
        renewable=False,
        entity_id="",
        token_type="default",  # noqa: S106  (a type, not a token)
        orphan=False,
        mfa_requirement={"mfa_request_id": request_id, "mfa_constraints": constraints},
    )


def _is_current(view: StateView, mount: Mount, unfinished: UnfinishedLogin) -> bool:
    """Whether the mount's path, the alias and the auth method's records are the same as in the first request."""
    alias = Identities.of(view).alias_named(mount.accessor, unfinished.login.alias_name)
    return (
        unfinished.path.startswith(mount.path)
        and alias is not None
        and alias.entity_id == unfinished.entity_id
        and _digests(view, mount, unfinished.digests) == unfinished.digests
    )


def _digests(view: StateView, mount: Mount, paths: Iterable[str]) -> dict[str, bytes]:
    """Return a hash for each path of an auth method: of its record, or for a directory, of its listing."""
    storage = view.mount_storage(mount.uuid)

    def content(path: str) -> bytes:
        if not path.endswith("/"):
            return storage.get(path) or b""
        if storage.directory.count(path, limit=WATCHED_NAMES_MAX + 1) > WATCHED_NAMES_MAX:
            raise PermissionDenied(f"a login that depends on more than {WATCHED_NAMES_MAX} records needs X-Vault-MFA")
        return "\0".join(storage.list(path)).encode()

    # A mount that was recovered from a snapshot has the old accessor and records, but must not finish the old logins. This
    # entry makes its digests differ from theirs.
    recovery_mark = {"recovered-as": mount.uuid.encode()} if mount.is_recovered else {}
    return {path: hashlib.sha256(content(path)).digest() for path in paths} | recovery_mark
