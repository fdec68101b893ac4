"""Produces the rows of a report: its *findings*, such as an expired secret or an unused role.

A *survey* examines the secrets, roles, certificates and tokens of one namespace, and a `Page` collects some of its findings.
The survey works in short steps, so that other requests run meanwhile.

A token gets only the objects that it could find by listing and reading (`core/search/visibility.py`). Others influence
neither the findings, nor where a page ends, nor the cursor. There is no index: a survey reads the committed records.

A survey consists of one *walk* for each *area* of a mount, such as "roles/". Each object has a *position*: the mount's path,
the area, and a rest, as in "pki/roles/web". Positions ascend as strings, so the next page can resume at one. A walk gets two
arguments, both without the mount and the area: `start`, the first position, and `prefix`, the start of all paths that the
report asks for. A position is usually the object's path. Other walks invent theirs:

    <mount><space>/<role>             limits of tokens
    <mount>!<number>/<name>           unsafe settings
    <mount>config-<path>              schedules of root credentials
    sys/access/grants/<holder>        grants from release 0.6.0; then, after ":", the parts that the client cannot see

A *holder* is a person, group, role or token with such a grant. An *incompatible* object is one that an earlier release
accepted, but that this one rejects or reads differently. `sdk/engine/reports.py` and `sdk/engine/risks.py` explain how
engines declare their objects.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from msgspec import structs

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.grants import former
from conclave.core.grants.store import Grants
from conclave.core.local_node import LocalNode
from conclave.core.login.issue import UNUSABLE_LIMIT, has_unusable_limit, may_force_batch
from conclave.core.policy.acl import Acl
from conclave.core.policy.rules import ROOT_POLICY
from conclave.core.policy.store import StoredPolicy
from conclave.core.request.inner_reads import InnerRead
from conclave.core.request.namespace_routing import open_namespaces
from conclave.core.routing.mounts import SYSTEM_PATH, TOKEN_PATH, Mount
from conclave.core.search.visibility import Visibility
from conclave.core.state.view import AREA_POLICIES, AREA_TOKENS, StateView
from conclave.core.threads.pool import Requester
from conclave.core.tokens.store import Tokens, listed_accessor
from conclave.core.uses.times import UseTimes, read_times
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Engine, Feature, Operation
from conclave.sdk.engine.reports import Certificates, Checked, CheckedSchedule, Facts, Stored, roles_in
from conclave.sdk.engine.risks import Named, Reviewed
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.records import Records
from conclave.sdk.registry import load_modules
from conclave.sdk.root_credentials.schedule import ROOT_SCHEDULES, RootSchedule
from conclave.sdk.search import Detail
from conclave.system.access.reader import PIECE, Reader
from conclave.system.events.reports import findings
from conclave.system.events.reports.findings import Criteria, Finding, Place
from conclave.system.events.reports.settings import Kind
from conclave.system.events.reports.walking import paths_from
lazy from conclave.system.access.grants.upgrade import Changes, own_reader

EXAMINED_MAX: Final = 50_000
"""A page ends after this many objects, even without findings: about two seconds on an idle node."""
HOLDER_WEIGHT: Final = 100
"""The number of objects that a holder of grants counts as, because its comparison takes some milliseconds."""
PAGE_BYTES_MAX: Final = 1 << 20
"""A page ends early once its findings have this much of paths and names."""
INTERRUPTED: Final = "a seal or the whole state changed during the report; try again"

_USE_LIMITS: Final = " "
_RISKS: Final = "!"
_SPANNING: Final = (_USE_LIMITS, _RISKS)
"""Invented areas, for the walks whose objects lie in several real ones. These walks apply the report's prefix themselves."""
_ACCESSORS: Final = "accessors/"
_CONFIG: Final = "config"
_GRANTS: Final = "access/grants"
_POLICIES: Final = "policies/acl/"
_DEADLINE_KINDS: Final = frozenset({Kind.EXPIRED_SECRET, Kind.EXPIRING_SECRET, Kind.OVERDUE_SECRET})
_RANKS: Final = {kind: rank for rank, kind in enumerate(Kind)}
"""Numbers the kinds of findings, so that a cursor can point between two findings of one object."""
_NO_FACTS: Final = Facts()
_USERS: Final = roles_in("user/", area="users/")
"""Where an auth method without roles may have the settings of tokens, besides its configuration."""


class Examined(NamedTuple):
    """An object that the token may see. Positions ascend within a survey."""

    position: str
    findings: Sequence[Finding]
    weight: int = 1  # how much it counts towards `EXAMINED_MAX`


Steps = Iterator[Examined | None]
"""A walk. It yields None after a piece of work without a visible object, so that the caller can pause there."""
Walks = dict[str, Callable[[str, str], Steps]]
"""By area: the functions that walk a mount from a start and within a prefix."""


class Survey:
    """The objects of one namespace.

    Args:
        view: of a reading transaction.
        client: the request for the report; None if the server itself asks, which sees everything.

    Attributes:
        unusable: the paths of the mounts that were left out, because this node lacks their engines.
    """

    def __init__(self, node: LocalNode, view: StateView, criteria: Criteria, client: RequestContext | None) -> None:
        self.unusable: list[str] = []
        self._node = node
        self._view = view
        self._client = client
        self._criteria = criteria
        self._may: Callable[..., bool]
        self._wrap_ttl_seconds: int | None
        if client:
            self._acl = client.acl or Acl.compile(())
            self._may = partial(permits, client)
            self._wrap_ttl_seconds = client.request.wrap_ttl_seconds or None
        else:  # The server's own survey sees everything.
            self._acl = Acl.compile([ROOT_POLICY])
            self._may = lambda *_: True
            self._wrap_ttl_seconds = None
        self._awaited: Callable[[], Awaitable[None]] | None = None  # see `_result_of`
        self._router = view.router

    async def run(self, consumer: Iterator[None]) -> None:
        """Run `consumer` to its end. It is a generator that iterates over `steps`, and yields once for each, as `Page.fill`.

        It runs in *slices* of time, between which the event loop serves requests. The walks are ordinary generators, so they
        cannot await. One that must wait, as for the check of a record in a thread, leaves its work in `_awaited`, and yields
        (`_result_of`). That interrupts the slices here, until the work is done.
        """
        await self._view.load_engines(self._router.one_of_each_engine())
        while True:
            await self._node.slices.run(takewhile(lambda _: self._awaited is None, consumer))
            if self._awaited is None:
                return
            await self._awaited()
            self._awaited = None

    def _result_of[T](self, work: Callable[[], Awaitable[T]]) -> Generator[None, None, T]:
        """Let `run` await something between two steps, and return its result."""
        results: list[T] = []

        async def keep_result() -> None:
            results.append(await work())

        self._awaited = keep_result
        yield None
        return results[0]

    def steps(self, start: str = "") -> Steps:
        """Yield the objects from a position on, and None after any other short step.

        Raises:
            Unavailable: the node was sealed, or a snapshot has replaced its state.
        """
        for step in self._steps(start):
            yield step
            if self._node.store.barrier is not self._view.barrier or self._view.transaction.is_outdated:
                raise Unavailable(INTERRUPTED)

    def _steps(self, start: str) -> Steps:
        prefix = self._criteria.prefix
        for mount in self._router.overlapping(prefix):
            walks = self._walks(mount) if self._acl.reaches(mount.path) else {}
            for area, walk in sorted(walks.items()):
                base = mount.path + area
                start_in_area = _start_within(base, start)
                may_have_prefix = area in _SPANNING or base.startswith(prefix) or prefix.startswith(base)
                if start_in_area is not None and may_have_prefix:
                    yield from walk(start_in_area, prefix[len(base) :])
            yield None

    def _walks(self, mount: Mount) -> Walks:
        engine = self._view.engine_of(mount)
        if engine is None:
            self.unusable.append(mount.path)
            return {}
        return (
            self._walks_of_declared(mount, engine)
            | self._walks_of_settings(mount, engine)
            | self._walks_of_fixed_mount(mount)
        )

    def _walks_of_declared(self, mount: Mount, engine: Engine) -> Walks:
        """Return the walks through the objects in `Engine.reported`."""
        kinds = self._criteria.kinds
        walks: Walks = {}
        for each in engine.reported:
            if isinstance(each, Stored) and not kinds.isdisjoint(_kinds_of(each)):
                walks[each.area] = partial(self._stored, mount, each)
            elif isinstance(each, Certificates) and Kind.EXPIRING_CERTIFICATE in kinds:
                walks[each.area] = partial(self._certificates, mount, each)
        # An area has only one walk, so a check replaces the plain one, and also reports its findings.
        for each in engine.reported:
            if isinstance(each, Checked) and self._wants_check(each.until):
                has_other_kinds = each.objects.area in walks
                walks[each.objects.area] = partial(self._checked, mount, each, has_other_kinds)
        return walks

    def _walks_of_settings(self, mount: Mount, engine: Engine) -> Walks:
        """Return the walks through the schedules of root credentials, the limits of tokens, and the risky settings."""
        kinds = self._criteria.kinds
        walks: Walks = {}
        checks: list[CheckedSchedule] = []
        if Kind.INCOMPATIBLE in kinds:
            checks = [each for each in engine.reported if isinstance(each, CheckedSchedule)]
        wants_schedules = bool(checks) or Kind.OVERDUE_SECRET in kinds
        if engine.calls_outside and wants_schedules and not self._criteria.owner:
            # Only an engine that calls an external system has a root credential there.
            walks[_CONFIG] = partial(self._root_schedules, mount, checks)
        if Kind.INCOMPATIBLE in kinds and may_force_batch(mount):
            roles = next((each for each in engine.reported if isinstance(each, Stored)), _USERS)
            walks[_USE_LIMITS] = partial(self._use_limits, mount, roles)
        if Kind.UNSAFE in kinds and engine.reviewed:
            walks[_RISKS] = partial(self._risks, mount, engine.reviewed)
        return walks

    def _walks_of_fixed_mount(self, mount: Mount) -> Walks:
        """Return the walks through the core's own records."""
        kinds = self._criteria.kinds
        # Policies and grants are examined only if no other kind is asked for, as in the check after an upgrade.
        if mount.path == SYSTEM_PATH and kinds == {Kind.INCOMPATIBLE}:
            return {_POLICIES: self._policies, _GRANTS: self._holders}
        if mount.path == TOKEN_PATH and Kind.ROOT_TOKEN in kinds:
            return {_ACCESSORS: self._root_tokens}
        return {}

    def _stored(self, mount: Mount, stored: Stored, start: str, prefix: str) -> Steps:
        visibility = Visibility(self._acl, mount.path, stored.disclosures, prefix, self._wrap_ttl_seconds)
        if visibility.is_blind:  # The token may know none of the names.
            return
        storage = self._view.mount_storage(mount.uuid)
        for name in paths_from(storage, stored.directories, start, prefix, lambda each: not visibility.hides(each)):
            if name is None:
                yield None
                continue
            facts = _visible_facts(storage, stored, name, visibility, self._view)
            yield None if facts is None else self._examine(mount, stored, name, facts)

    def _examine(self, mount: Mount, stored: Stored, name: str, facts: Facts) -> Examined:
        criteria = self._criteria
        place = Place(mount.path + stored.area + name, mount.path)
        if criteria.owner and facts.owner.casefold() != criteria.owner:
            return Examined(place.path, ())
        is_recorded = criteria.recording_since_ns > 0
        times = read_times(self._view, mount.uuid, stored.directories, name) if is_recorded else UseTimes()
        found = findings.of_stored(criteria, place, facts, times, is_role=stored.is_role)
        return Examined(place.path, [each for each in found if each.kind in criteria.kinds])

    def _root_schedules(self, mount: Mount, checks: list[CheckedSchedule], start: str, prefix: str) -> Steps:
        """Walk the rotation schedules of the configurations that the token may read.

        The area is "config", and the rest of a position is a dash and the configuration's path: "aws/config-config/root".
        A dash sorts before a slash, so these positions precede those of an area "config/".
        """
        if start[:1] > "-":  # The page starts behind all of them.
            return
        storage = self._view.mount_storage(mount.uuid)
        for path in paths_from(storage, (ROOT_SCHEDULES,), start[1:], _CONFIG + prefix, lambda _: True):
            record = storage.get(ROOT_SCHEDULES + path, RootSchedule) if path else None
            if path and record and self._may_read(mount.path + path):
                place = Place(mount.path + path, mount.path)
                kinds = self._criteria.kinds
                found = [each for each in findings.of_root_schedule(place, record, self._view) if each.kind in kinds]
                faults = (each.fault(storage, record, self._view) for each in checks)
                found += [Finding(Kind.INCOMPATIBLE, *place, detail=fault) for fault in faults if fault]
                yield Examined(f"{mount.path}{_CONFIG}-{path}", found)
            else:
                yield None

    def _wants_check(self, until: Feature | None) -> bool:
        # A check with `until` is about records that are still valid. It applies only until every member has that feature.
        is_relevant = until is None or self._node.membership.cluster_version() < until.version
        return is_relevant and Kind.INCOMPATIBLE in self._criteria.kinds

    def _checked(self, mount: Mount, checked: Checked, has_other_kinds: bool, start: str, prefix: str) -> Steps:
        """Walk like `_stored`, and check the records that the token may read."""
        stored = checked.objects
        storage = self._view.mount_storage(mount.uuid)
        for step in self._stored(mount, stored, start, prefix):
            if step is None:
                yield None
                continue
            name = step.position.removeprefix(mount.path + stored.area)
            examined = step if has_other_kinds else Examined(step.position, ())
            record = storage.get(stored.directories[-1] + name, checked.record_type)
            if record is None or not self._may_read(step.position):
                yield examined
            else:
                check = partial(checked.check, checked.gather(storage, record))
                yield from self._with_fault(examined, Place(step.position, mount.path), check)

    def _policies(self, start: str, prefix: str) -> Steps:
        storage = self._view.area(AREA_POLICIES)
        base = SYSTEM_PATH + _POLICIES
        if not self._may(base, Operation.LIST):
            return
        # The stored names are percent-encoded, so the prefix is compared with each policy's own name instead.
        # `is_wanted` tells which folders to enter: here none.
        for name in paths_from(storage, ("",), start, prefix="", is_wanted=lambda _: False):
            policy = storage.get(name, StoredPolicy) if name else None
            if name and policy and policy.name.startswith(prefix) and self._may_read(base + policy.name):
                place = Place(base + policy.name, SYSTEM_PATH)
                parse = partial(getattr, policy, "parsed")  # This property raises if the text is no longer valid.
                yield from self._with_fault(Examined(base + name, ()), place, parse)
            else:
                yield None

    def _holders(self, start: str, prefix: str) -> Steps:
        """Walk the holders of grants from release 0.6.0, and report those whose rights differ in this release.

        The *gaps* come last: sentences about the records that the client could not see.
        """
        if prefix:
            return
        changes = yield from self._result_of(self._open_changes)
        if changes is None:
            return
        path = SYSTEM_PATH + _GRANTS
        for label in changes.labels:
            if start <= f"/{label}":
                name, words = yield from self._result_of(partial(changes.of, label))
                found = [Finding(Kind.INCOMPATIBLE, path, SYSTEM_PATH, name, detail=words)] if words else []
                yield Examined(f"{path}/{label}", found, HOLDER_WEIGHT)
        for gap in changes.gaps:
            if start <= f":{gap}":
                yield Examined(f"{path}:{gap}", [Finding(Kind.INCOMPATIBLE, path, SYSTEM_PATH, detail=gap)])

    async def _open_changes(self) -> Changes | None:
        """Return None if the namespace has no grants from release 0.6.0."""
        headers = [each async for each in cooperatively(former.read_headers(self._view), PIECE) if each]
        if not (headers or Grants(self._view).has_former_texts):
            return None
        await load_modules("conclave.system.access.grants.upgrade")
        runtime = self._node.pipeline.runtime
        if self._client:
            reader = await Reader.open(self._client)
        else:
            reader = await own_reader(self._view, runtime)
        return await Changes.open(reader)

    def _use_limits(self, mount: Mount, roles: Stored, start: str, _prefix: str) -> Steps:
        """Walk the settings of a mount's tokens, to find a `token_num_uses` for batch tokens, which cannot count uses.

        The mount's configuration comes first, at the position "", and then each role at "/<name>".
        """
        if not start:
            yield self._examine_use_limit(mount, _CONFIG, roles)
        first_role = start[1:]
        for step in self._stored(mount, roles, first_role, ""):
            if step is None:
                yield None
            else:
                yield self._examine_use_limit(mount, step.position.removeprefix(mount.path), roles)

    def _examine_use_limit(self, mount: Mount, path: str, roles: Stored) -> Examined | None:
        """Examine the settings at a path below a mount; None if they are not asked for, or the client may not read them."""
        full_path = mount.path + path
        if not (path and full_path.startswith(self._criteria.prefix) and self._may_read(full_path)):
            return None
        shown = InnerRead(self._view, self._node.pipeline.runtime, mount, path).data() or {}
        finding = Finding(Kind.INCOMPATIBLE, full_path, mount.path, detail=UNUSABLE_LIMIT)
        rest = "" if path == _CONFIG else f"/{path.removeprefix(roles.area)}"
        return Examined(mount.path + _USE_LIMITS + rest, [finding] if has_unusable_limit(mount, shown) else ())

    def _risks(self, mount: Mount, declared: Sequence[Reviewed], start: str, _prefix: str) -> Steps:
        """Walk the objects that can be unsafe. A position has the index in `declared`, and the object's name: "01/web"."""
        for number, reviewed in enumerate(declared):
            base = f"{number:02}/"
            first = _start_within(base, start)
            if first is None:
                continue
            for step in self._reviewed(mount, reviewed, first):
                if step is None:
                    yield None
                else:
                    yield Examined(f"{mount.path}{_RISKS}{base}{step.position}", step.findings)

    def _reviewed(self, mount: Mount, reviewed: Reviewed, start: str) -> Steps:
        """Yield the objects of one declaration, with their names as positions."""
        objects = reviewed.objects
        area = ""
        names: Iterable[str | None]
        if isinstance(objects, Stored):
            area = objects.area
            steps = self._stored(mount, objects, start, "")
            names = (step and step.position.removeprefix(mount.path + area) for step in steps)
        elif isinstance(objects, Named):
            area = objects.area
            found = objects.names(InnerRead(self._view, self._node.pipeline.runtime, mount, area))
            names = sorted(name for name in found if name >= start)
        else:  # the path of a single object
            names = [objects]
        for name in names:
            path = f"{mount.path}{area}{name}"
            if name and path.startswith(self._criteria.prefix) and self._may_read(path):
                ctx = InnerRead(self._view, self._node.pipeline.runtime, mount, area + name)
                yield Examined(name, findings.of_risks(Place(path, mount.path), reviewed.risks(ctx, name)))
            else:
                yield None

    def _may_read(self, path: str) -> bool:
        return self._may(path, Operation.READ)

    def _with_fault(self, examined: Examined, place: Place, check: Callable[[], object]) -> Steps:
        """Run a check in a thread, and yield the object. If the check rejects it, the reason is one more finding."""
        in_thread = self._node.pipeline.runtime.in_thread
        requester = Requester(self._view.namespace.id)
        fault = yield from self._result_of(lambda: in_thread(partial(_fault_of, check), requester))
        found = [Finding(Kind.INCOMPATIBLE, *place, detail=fault)] if fault else []
        yield Examined(examined.position, [*examined.findings, *found])

    def _certificates(self, mount: Mount, declared: Certificates, start: str, prefix: str) -> Steps:
        criteria = self._criteria
        base = mount.path + declared.area
        if not any(self._may(mount.path + path, Operation.LIST) for path in declared.listings):
            return
        storage = self._view.mount_storage(mount.uuid)
        for each in declared.find(storage, start, criteria.now_ns, criteria.expires_until_ns):
            if each is None or not each.id.startswith(prefix):
                yield None
            else:
                found = findings.of_certificate(criteria, Place(base + each.id, mount.path), each)
                yield Examined(base + each.position, [found])

    def _root_tokens(self, start: str, prefix: str) -> Steps:
        """Walk the tokens, for a client that may list their accessors and look them up."""
        view = self._view
        base = TOKEN_PATH + _ACCESSORS
        if not self._may(base, Operation.LIST):
            return
        storage = view.area(AREA_TOKENS)
        tokens = Tokens(view)
        # Some tokens have an index record in "accessor/". The others are stored at the top, and their names give their
        # accessors (`core/tokens/store.py`). `listed_accessor` is empty for any other record, and for a revoked token.
        for name in paths_from(storage, ("accessor/", ""), start, prefix, is_wanted=lambda _: False):
            if name is None or not (accessor := listed_accessor(storage, name)):
                yield None
                continue
            token = tokens.lookup_accessor(accessor)
            fields = {"accessor": accessor}
            if token and token.is_root and self._may(f"{TOKEN_PATH}lookup-accessor", Operation.UPDATE, fields):
                place = Place(base + accessor, TOKEN_PATH)
                yield Examined(base + name, [findings.of_root_token(place, token, view)])
            else:
                yield Examined(base + name, ())


async def survey_all(node: LocalNode, criteria: Criteria, note: Callable[[str, Finding], object]) -> None:
    """Pass each finding of all open namespaces to `note`, after the path of its namespace."""

    def steps(survey: Survey, namespace: str) -> Iterator[None]:
        for step in survey.steps():
            for finding in step.findings if step else ():
                note(namespace, finding)
            yield

    for view in open_namespaces(node.reading()):
        survey = Survey(node, view, criteria, None)
        await survey.run(steps(survey, view.namespace.path))
        await asyncio.sleep(0)


def _start_within(base: str, start: str) -> str | None:
    """Return where to resume among the positions that begin with `base`, without that; None if all lie before `start`.

    For the base "pki/roles/", the start "pki/roles/web" gives "web", "kv/data/app" gives "", and "ssh/roles/a" gives None.
    """
    if start.startswith(base):
        return start.removeprefix(base)
    return "" if start < base else None


def _fault_of(check: Callable[[], object]) -> str:
    try:
        check()
    except InvalidRequest as error:
        return str(error)
    return ""


def _kinds_of(stored: Stored) -> frozenset[Kind]:
    unused = frozenset({Kind.UNUSED_ROLE if stored.is_role else Kind.UNUSED_SECRET})
    return unused if stored.describe is None else unused | _DEADLINE_KINDS


def _visible_facts(
    storage: Records, stored: Stored, name: str, visibility: Visibility, view: StateView
) -> Facts | None:
    """Return the facts about an object that the token may see; None if it may not know the object."""
    # How much the token may see can depend on whether the object has data. `with_data` is checked before the record is read.
    access = visibility.access(name)
    if access.with_data is Detail.NOTHING:
        return None
    # An object's record is in one of the `directories`, but `describe` reads only those in the last. Any other object is
    # reported without facts.
    record = None if stored.describe is None else storage.get(stored.directories[-1] + name)
    if stored.describe is None or record is None:
        return _NO_FACTS if any(storage.exists(each + name) for each in stored.directories) else None
    facts = stored.describe(record)
    if facts.deleted_ns:
        facts = structs.replace(facts, deleted_ns=view.to_wall(facts.deleted_ns))
    detail = access.with_data if facts.has_data else access.without_data
    if detail is Detail.NAME:  # only what decides whether it is unused
        is_deleted = 0 < facts.deleted_ns <= view.wall_ns
        return Facts(facts.created_ns, has_data=facts.has_data and not is_deleted)
    return None if detail is Detail.NOTHING else facts


class Page:
    """One page of a report.

    An object can have several findings, and a page can end between them. So a cursor has the rank of a kind (`_RANKS`) and a
    position: "2:kv/app" resumes at the object "kv/app", without its findings of the ranks 0 and 1.

    Attributes:
        next: the cursor of the next page; empty on the last one.

    Raises:
        InvalidRequest: `after` is not a cursor.
    """

    def __init__(self, after: str, limit: int) -> None:
        rank, colon, self._start = (after or "0:").partition(":")
        if not colon or rank not in map(str, _RANKS.values()):
            raise InvalidRequest("after must be the `next` of the previous page")
        self.findings: list[Finding] = []
        self.next = ""
        self._first_rank = int(rank)
        self._limit = limit

    def fill(self, survey: Survey) -> Iterator[None]:
        """Fill the page, in short steps."""
        examined = size_bytes = 0
        for step in survey.steps(self._start):
            yield
            if step is None:
                continue
            if examined >= EXAMINED_MAX:
                self.next = f"0:{step.position}"
                return
            examined += step.weight
            for finding in step.findings:
                rank = _RANKS[finding.kind]
                if step.position == self._start and rank < self._first_rank:  # The previous page had it.
                    continue
                if len(self.findings) == self._limit or size_bytes > PAGE_BYTES_MAX:
                    self.next = f"{rank}:{step.position}"
                    return
                self.findings.append(finding)
                size_bytes += len(finding.path) + len(finding.name) + len(finding.owner) + len(finding.detail)
