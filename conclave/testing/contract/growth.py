"""The contract test of growth: no route of a mount may block the event loop for longer as its data grows.

* With ten times the data, no *step* (one iteration of the event loop) does ten times the work, even with cold caches.
* A page of a list costs what it returns, once the names are cached.

Each route gets a request. The directories that it lists are then filled with copies of their records, in two sizes, and
the request is repeated on both states. Work is counted in storage operations, never in seconds.

`metering.py` has the server that counts them. It can return to an earlier state, which is kept as a `Log`. A `Place` is a
listed directory, named by its path below a *top* directory: the mount's storage, or an area of the core.
"""

from collections.abc import Callable, Iterator, Mapping
from fnmatch import fnmatchcase
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec import structs

from conclave.api.protocol.translate import MERGE_PATCH
from conclave.sdk.engine import PLACEHOLDER, Declaration, Engine, Operation, Request, Response
from conclave.storage.barrier.sorted_names import LARGE_NAMES
from conclave.storage.barrier.tree import Directory
from conclave.testing.client import with_plain_data
from conclave.testing.contract.copies import EXAMPLE, copies_in
from conclave.testing.contract.metering import Cost, Log, MeteredServer, Place
from conclave.testing.server import Server
from conclave.testing.vault import WHOLE_LIST_NAMES_MAX, request_for

FEW: Final = LARGE_NAMES
"""Copies in the smaller state: the fewest that are listed in steps."""
MANY: Final = 10 * FEW
GROWTH_MAX: Final = 4
"""A cost may grow by this factor, because `FEW` records do not fill every kind of step."""
_NEEDS_RECORDS: Final = "let `set_up` create a record in each directory"


def check_growth(
    mount: str,
    set_up: Callable[[Server], object],
    *,
    bounded: Mapping[str, int] | None = None,
    exempt: Mapping[str, str] | None = None,
    with_core: bool = False,
    **server: Any,
) -> None:
    """Check every route of a mount. The process cannot open connections meanwhile, except during `set_up`.

    Args:
        mount: its path, such as "greetings" or "auth/badge".
        set_up: creates the mount on a new server, and one record of each kind. Its requests are the examples of their routes.
            Other routes get no fields; a placeholder gets the last name that its parent path lists, or else "example".
        bounded: directories of the storage that need no steps, as globs such as "keys/", each with the limit of its names
            that the engine enforces.
        exempt: routes that are left out, as globs such as "list keys/{name}", each with the bound of its cost.
        with_core: whether the server's own directories are filled, too. `bounded` names them like "@identity/entity/".
        server: arguments of `Server`, such as `engines`.

    Raises:
        AssertionError: the contract is broken. The message has a line for each route, with its directories.
        ValueError: a limit in `bounded` is too high, or `set_up` has not created the mount.
    """
    bounded = bounded or {}
    exempt = exempt or {}
    too_high = [name for name, limit in bounded.items() if limit > WHOLE_LIST_NAMES_MAX]
    if too_high:
        raise ValueError(f"a directory with more than {WHOLE_LIST_NAMES_MAX} names must be listed in steps: {too_high}")
    faults = []
    with MeteredServer(**server) as vault:
        set_up(vault)
        walk = _Walk(vault, mount.strip("/") + "/", bounded, with_core=with_core)
        with vault.metered():
            for declared in walk.engine.declarations():
                route = f"{declared.operation} {declared.pattern}"
                if _is_among(route, exempt):
                    continue
                if fault := walk.fault_of(declared):
                    faults.append(f"{route}: {fault}")
    if faults:
        raise AssertionError("\n".join(faults))


class _Operations(NamedTuple):
    """The operations of a request in one state."""

    of_step: int  # of its largest step
    of_page: int  # of its costliest page as a whole, with warm caches; 0 if it has no pages


class _Walk:
    """The routes of one mount, and the states in which they are measured."""

    def __init__(self, vault: MeteredServer, mount: str, bounded: Mapping[str, int], *, with_core: bool) -> None:
        view = vault.view()
        found = next((each for each in view.router.mounts if each.path == mount), None)
        engine = None if found is None else view.engine_of(found)
        if found is None or engine is None:
            raise ValueError(f"nothing is mounted at {mount}")
        self.engine: type[Engine] = type(engine)
        self._vault = vault
        self._mount = mount
        self._bounded = bounded
        self._examples = list(vault.served)  # the requests of `set_up`
        self._base = vault.log  # the state after `set_up`, without any copies
        self._with_core = with_core
        # The directories whose subdirectories may be filled, by id. Each has the prefix of its names in `bounded` and in
        # messages: "" for the mount's storage, and for example "@identity/" for an area of the core.
        self._top_names = {view.mount_storage(found.uuid).directory.id: ""}
        self._filled: dict[tuple[frozenset[Place], int], Log] = {}  # the cache of `_filled_state`
        self._last_names: dict[str, str] = {}  # the cache of `_last_name`

    def fault_of(self, declared: Declaration) -> str:
        """Return how a route breaks the contract; empty if it does not."""
        for number, request in enumerate(self._requests(declared)):
            self._vault.restore(self._base)
            barrier = self._vault.view().barrier
            probe = self._vault.measure(request)  # This first run shows which directories the request lists.
            if self._with_core:  # The barrier knows the areas that have been used.
                self._top_names |= {top: f"@{area}/" for area, top in barrier.area_ids.items()}
            places = {place: top for place, top in probe.listed.items() if self._can_grow(place)}
            if not places:
                continue
            # A failure among the copies usually means that a directory had no record to copy. It is no fault if the request
            # fails without copies, too, or if it is the second request: nothing is stored below its new name to be copied.
            is_for_new_name = number > 0
            may_fail = probe.failure is not None or is_for_new_name
            fault = self._fault_with_copies(declared, request, places, may_fail=may_fail)
            if fault.endswith(_NEEDS_RECORDS):  # The request has failed among the copies, so fill fewer directories.
                places = self._without_empty_queues(places) or places
                fault = self._fault_with_copies(declared, request, places, may_fail=may_fail)
            if fault:
                return f"{fault}; it lists {', '.join(sorted(repr(self._name_of(each)) for each in places))}"
        return ""

    def _without_empty_queues(self, places: Mapping[Place, Directory]) -> dict[Place, Directory]:
        """Leave out the server's own empty directories: its background work empties them, so they can have no example."""
        self._vault.restore(self._base)
        transaction = self._vault.view().transaction
        return {
            place: top
            for place, top in places.items()
            if self._is_of_mount(place) or top.in_view(transaction).count(place.path, limit=1)
        }

    def _fault_with_copies(
        self, declared: Declaration, request: Request, places: Mapping[Place, Directory], *, may_fail: bool
    ) -> str:
        """Measure a request among `MANY` and among `FEW` copies; return the fault, or "" if its cost does not grow too much.

        The large state comes first, because a request that is cheap there needs no second measurement.
        """
        among: dict[int, _Operations] = {}
        for copies in (MANY, FEW):
            self._vault.restore(self._filled_state(places, copies))
            cost = self._vault.measure(request)
            if cost.failure is not None and not may_fail:
                return f"it fails with {cost.failure!r}; {_NEEDS_RECORDS}"
            among[copies] = self._operations(declared, request, cost)
            among_many = among[MANY]
            if max(among_many.of_step, among_many.of_page) < MANY:  # less than one operation for each record
                return ""
        step_fault = _fault_of_growth("one step", among[FEW].of_step, among[MANY].of_step)
        return step_fault or _fault_of_growth("a page of one name", among[FEW].of_page, among[MANY].of_page)

    def _operations(self, declared: Declaration, request: Request, cost: Cost) -> _Operations:
        """Sum up the cost of a request, and measure its pages in the same state."""
        of_step = max(cost.steps)
        of_page = 0
        if _has_pages(declared):
            for page in _pages_of(request, cost):
                cold = self._vault.measure(page)
                warm = self._vault.measure(page, is_cold=False)
                of_step = max(of_step, *cold.steps)
                of_page = max(of_page, sum(warm.steps) + warm.cached_names)
        return _Operations(of_step, of_page)

    def _filled_state(self, places: Mapping[Place, Directory], copies: int) -> Log:
        """Return the state after `set_up`, with this many copies in each of the places."""
        key = frozenset(places), copies
        if key not in self._filled:
            self._vault.restore(self._base)
            for place in sorted(places):  # Parents come first, so that they copy an original.
                top = places[place].in_view(self._vault.view().transaction)
                self._vault.put_all(top, islice(copies_in(top, place.path), copies))
            self._filled[key] = self._vault.log
        return self._filled[key]

    def _can_grow(self, place: Place) -> bool:
        return place.top_id in self._top_names and not _is_among(self._name_of(place), self._bounded)

    def _is_of_mount(self, place: Place) -> bool:
        return not self._top_names[place.top_id]

    def _name_of(self, place: Place) -> str:
        return self._top_names[place.top_id] + place.path

    def _requests(self, declared: Declaration) -> Iterator[Request]:
        """Yield the last example of a route, and the same for a new record; without one, a made-up request."""
        example = next((each for each in reversed(self._examples) if self._is_for(each, declared)), None)
        if example is None:
            # A listing such as `metadata/{path...}` is sent for its top folder, without the placeholder.
            is_folder = declared.operation.is_listing and declared.pattern.endswith("...}")
            pattern = declared.pattern.rpartition("{")[0] if is_folder else declared.pattern
            yield self._made_up(declared.operation, self._path_of(pattern))
            return
        yield example
        if declared.operation is Operation.UPDATE and declared.pattern.endswith("}"):
            yield structs.replace(example, path=example.path + "-new")

    def _is_for(self, request: Request, declared: Declaration) -> bool:
        is_similar = request.operation is declared.operation and request.path.startswith(self._mount)
        return is_similar and declared in self.engine.declarations_of(request.path.removeprefix(self._mount))

    def _made_up(self, operation: Operation, path: str) -> Request:
        fields: dict[str, Any] | None = {} if operation in (Operation.UPDATE, Operation.PATCH) else None
        content_type = MERGE_PATCH if operation is Operation.PATCH else ""
        return request_for(operation, self._mount + path, fields, token=self._vault.token, content_type=content_type)

    def _path_of(self, pattern: str) -> str:
        while found := PLACEHOLDER.search(pattern):
            parent = pattern[: found.start()]
            pattern = parent + self._last_name(parent) + pattern[found.end() :]
        return pattern

    def _last_name(self, parent: str) -> str:
        """Return the name for a placeholder: the last that its parent path lists; `EXAMPLE` if that is listed, or none is."""
        if parent not in self._last_names:
            self._vault.restore(self._base)
            names = _names_of(self._vault.measure(self._made_up(Operation.LIST, parent)))
            self._last_names[parent] = EXAMPLE if EXAMPLE in names or not names else names[-1].removesuffix("/")
        return self._last_names[parent]


def _fault_of_growth(what: str, among_few: int, among_many: int) -> str:
    if among_many >= MANY and among_many > GROWTH_MAX * among_few:
        return f"{what} takes {among_few} operations among {FEW} records, and {among_many} among {MANY}"
    return ""


def _is_among(name: str, globs: Mapping[str, object]) -> bool:
    return any(fnmatchcase(name, glob) for glob in globs)


def _has_pages(declared: Declaration) -> bool:
    """Whether it is a LIST with `limit`. A SCAN reads all directories for each page, because none knows the order."""
    fields = structs.fields(declared.fields) if declared.fields else ()
    return declared.operation is Operation.LIST and any(each.encode_name == "limit" for each in fields)


def _pages_of(request: Request, whole: Cost) -> list[Request]:
    """Return the requests for the first name of a list, and for the last."""
    names = sorted(_names_of(whole))
    if not names:
        return []
    afters = [""]
    if len(names) > 1:
        afters.append(names[-2])
    return [structs.replace(request, query=request.query | {"after": after, "limit": "1"}) for after in afters]


def _names_of(cost: Cost) -> list[str]:
    data = with_plain_data(cost.outcome).data if isinstance(cost.outcome, Response) else None
    return list(data.get("keys") or ()) if isinstance(data, dict) else []
