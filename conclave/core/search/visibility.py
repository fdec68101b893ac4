"""How much of each secret in a mount a token could find by listing and reading. Pure.

A search must show a token no more than its own requests could. A token can only ask for a path whose names it knows. It knows
the mount, and in each folder that it knows:

* all names, if it may list the folder, or scan it or a known folder above;
* the names that one of its rules spells out there, unless that rule grants nothing;
* the name in a path that the client has typed.

Of a secret whose path it knows, it sees the most that any permitted `Disclosure` shows. A disclosure is an operation of the
engine, such as a read below "data/", with the `Detail` that it shows: the name, the metadata or the keys. The part "data/" is
its *area*.

Every decision is the `Acl`'s. But one decision stands for many paths: the rules divide the sorted names of a folder into a
few *zones*, and all names in a zone match the same rules. So the work depends on the rules, hardly on the number of secrets.
For example, a single rule for `db*` gives three zones: the names before "db", those that start with "db", and those after
them.

A deep path needs many decisions. So some methods are generators that yield between *steps*, where their caller can let other
requests run.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from conclave.core.policy.acl import Acl
from conclave.core.policy.rule_tree import Branch, descend, rule_tree, successor
from conclave.core.policy.targets import Target
from conclave.sdk.engine import Operation
from conclave.sdk.search import Detail, Disclosure
lazy from conclave.core.search.entries import Entry, path_of

_ANY_NAME: Final = "x"
"""Stands for all names in a folder that the rules do not divide."""
EXAMINED_FOLDERS_MAX: Final = 32
"""Limit of the folders that `unknown_folders` enters in one mount, in search of `+`. Each costs a few decisions."""
FOLDERS_MAX: Final = 256
"""Limit of the folders in one path; no secret is stored that deep. Each costs a few decisions about its whole path."""


class Access(NamedTuple):
    """How much a token sees of a secret with data, and of one that has only metadata."""

    with_data: Detail
    without_data: Detail


_NO_ACCESS: Final = Access(Detail.NOTHING, Detail.NOTHING)


# The zones come from `policy/rule_tree.py`, where a `Branch` holds the rules that go on below one folder. It has:
#
# * `bounds`: the sorted paths, relative to the folder, at which a new zone starts;
# * `granted`: the names in the folder that granting rules spell out, such as "db" for `db` or `db*`;
# * `toward_wildcard`: the names that lead to a granting rule with `+` as a folder, and that "+" itself.
class _Folder:
    """A known folder. It stands for all folders in its zone.

    Attributes:
        path: of one of them, relative to the mount.
        branches: the rules that go on below it.
        scanned: what scans show of everything below it.
        listed: what listings and scans show of the secrets in it.
        secrets: the access to the secrets in each zone, as far as it was needed.
        folders: the folders in each zone, as far as they were needed; or the access to all secrets below them, if that
            is the same.
    """

    __slots__ = ("branches", "folders", "listed", "path", "scanned", "secrets")

    def __init__(self, path: str, branches: Sequence[Branch], scanned: Detail, listed: Detail) -> None:
        self.path = path
        self.branches = branches
        self.scanned = scanned
        self.listed = listed
        self.secrets: dict[int, Access] = {}
        self.folders: dict[int, _Place] = {}

    def zone_of(self, path: str) -> int:
        """Return a number for the zone of a path that is relative to this folder."""
        # The number counts the bounds up to the path. Two paths get the same one only if no branch has a bound between them.
        return sum(bisect_right(branch.bounds, path) for branch in self.branches)

    def end_of_zone(self, path: str) -> str:
        """Return the start of the next zone; empty after the last."""
        places = ((branch.bounds, bisect_right(branch.bounds, path)) for branch in self.branches)
        return min((bounds[index] for bounds, index in places if index < len(bounds)), default="")

    def reveals(self, name: str) -> bool:
        """Whether the token knows a name in it."""
        return self.listed > Detail.NOTHING or any(name in branch.granted for branch in self.branches)


type _Place = _Folder | Access
"""Where a descent stands: in a folder that the rules still divide, or at the one access to all secrets below."""


class Visibility:
    """What one token sees in one mount.

    Args:
        acl: the token's permissions.
        mount_path: "secret/".
        disclosures: those of the mount's engine.
        start: a path in the mount that the client has named; may be empty.
        wrap_ttl_seconds: that of the search, for rules that demand response wrapping.
        typed: further paths like `start`.
    """

    def __init__(
        self,
        acl: Acl,
        mount_path: str,
        disclosures: Sequence[Disclosure],
        start: str = "",
        wrap_ttl_seconds: int | None = None,
        *,
        typed: Sequence[str] = (),
    ) -> None:
        self._acl = acl
        self._mount_path = mount_path
        self._disclosures = disclosures
        self._wrap_ttl_seconds = wrap_ttl_seconds
        areas = dict.fromkeys(each.area for each in disclosures)
        branches = [branch for area in areas for branch in acl.branches(mount_path + area)]
        if start or typed:
            # A typed path is added like a rule that grants something (True), which makes its names known. It gives no
            # access, because only the ACL decides that.
            branches.append(rule_tree([(path, True) for path in (start, *typed)], has_wildcards=False))
        self._top = self._known_folder("", branches, scanned=Detail.NOTHING)

    @property
    def is_blind(self) -> bool:
        """Whether the token can know no name at all."""
        return self._top.listed is Detail.NOTHING and not any(branch.granted for branch in self._top.branches)

    def access(self, path: str) -> Access:
        """Return the access to one secret."""
        place, name = self._descend(path)
        return self._secret_in(place, place.zone_of(name), name) if isinstance(place, _Folder) else place

    def knows_names_in(self, folder: str) -> bool:
        """Whether the token can list a folder ("a/b/"), or its rules spell out a name there."""
        place, _ = self._descend(folder)
        if not isinstance(place, _Folder):
            return place != _NO_ACCESS
        return place.listed > Detail.NOTHING or any(branch.granted for branch in place.branches)

    def hides(self, folder: str) -> bool:
        """Whether it is certain that the token sees nothing below a folder ("a/b/")."""
        place, _ = self._descend(folder)
        return place == _NO_ACCESS

    def unknown_folders(self, start: str) -> Iterator[str | None]:
        """Yield the folders below a known path that the rules grant as `+`, but no listing names: "teams/+/".

        The token may have secrets there, but cannot find out the folders' names. Before each folder that it asks the ACL
        about, this yields None, which only ends a step.
        """
        place, last_name = self._descend(start)
        examined = [(start.removesuffix(last_name), place)]
        for path, folder in examined:  # The list grows during the loop, which makes this a breadth-first search.
            if not isinstance(folder, _Folder):
                continue
            for name in sorted({each for branch in folder.branches for each in branch.toward_wildcard}):
                below = f"{path}{name}/"
                if not below.startswith(start):
                    continue
                if name == "+" and folder.listed is Detail.NOTHING:
                    yield below
                elif len(examined) < EXAMINED_FOLDERS_MAX:
                    yield None
                    examined.append((below, self._enter(folder, name)))

    def approach(self, path: str) -> Iterator[None]:
        """Decide and remember the access to the folders of a path, so that later questions about that path are quick.

        It yields before each folder that is not decided yet, to end a step.
        """
        folders = path.split("/")[:-1]
        if len(folders) > FOLDERS_MAX:
            return
        place: _Place = self._top
        for name in folders:
            if not isinstance(place, _Folder):
                return
            zone = place.zone_of(f"{name}/")
            if zone not in place.folders:
                yield
            place = self._folder_in(place, zone, name)

    def _descend(self, path: str) -> tuple[_Place, str]:
        """Return the folder of a path, or the access to all secrets in it; and the last name of the path."""
        *folders, last = path.split("/")
        if len(folders) > FOLDERS_MAX:
            return _NO_ACCESS, last
        place: _Place = self._top
        for name in folders:
            if isinstance(place, _Folder):
                place = self._folder_in(place, place.zone_of(f"{name}/"), name)
        return place, last

    def runs(self, entries: list[Entry]) -> Iterator[tuple[Access, list[Entry]]]:
        """Divide sorted entries into runs with the same access. An empty run only ends a step, as in `approach`."""
        start = 0
        while start < len(entries):
            yield from ((_NO_ACCESS, []) for _ in self.approach(entries[start].path))
            access, stop = self._run(entries, start)
            yield access, entries[start:stop]
            start = stop

    def _run(self, entries: list[Entry], start: int) -> tuple[Access, int]:
        """Return the access to the entry at `start`, and the position after a run of entries with the same access.

        The loop descends along the entry's path until one decision covers the rest of it. The run ends with that zone at the
        latest. If the zone's secrets and its subfolders differ in access, the run ends at the first entry of the other kind.
        """
        path = entries[start].path
        folder = self._top
        offset = 0  # where the part of `path` below `folder` begins
        while True:
            zone = folder.zone_of(path[offset:])
            slash = path.find("/", offset)
            name = path[offset:] if slash < 0 else path[offset:slash]
            # This is needed even if `name` is a secret: the access below the zone's subfolders decides where the run ends.
            below = self._folder_in(folder, zone, name)
            if slash < 0 or not isinstance(below, _Folder):
                break
            folder = below
            offset = slash + 1
        secret = self._secret_in(folder, zone, name)
        bound = folder.end_of_zone(path[offset:])
        # `end` is the first path after the zone. The last zone has no bound, and ends with its folder: the `successor` of
        # "a/" is "a0", which follows all paths below "a/". For the top folder, it is empty, and no entry follows the zone.
        end = path[:offset] + bound if bound else successor(path[:offset])
        stop = bisect_left(entries, end, start, key=path_of) if end else len(entries)
        if below == secret:  # The zone's subfolders have the same access as its secrets.
            return secret, stop
        if slash < 0:  # The entry is a secret of this folder, so the first entry in a subfolder ends the run.
            return secret, next((each for each in range(start, stop) if "/" in entries[each].path[offset:]), stop)
        # The entry is in a subfolder, so the first secret of this folder ends the run.
        assert isinstance(below, Access), "the loop descends into other folders"
        return below, next((each for each in range(start, stop) if "/" not in entries[each].path[offset:]), stop)

    def _secret_in(self, folder: _Folder, zone: int, name: str) -> Access:
        found = folder.secrets.get(zone)
        if found is None:
            found = folder.secrets[zone] = self._access(folder, name) if folder.reveals(name) else _NO_ACCESS
        return found

    def _folder_in(self, folder: _Folder, zone: int, name: str) -> _Place:
        found = folder.folders.get(zone)
        if found is None:
            found = folder.folders[zone] = self._enter(folder, name) if folder.reveals(name) else _NO_ACCESS
        return found

    def _enter(self, parent: _Folder, name: str) -> _Place:
        folder = self._known_folder(f"{parent.path}{name}/", descend(parent.branches, f"{name}/"), parent.scanned)
        if folder.branches:
            return folder
        # No rule spells out a name below this folder. So without a listing, the token knows no name there.
        if folder.listed is Detail.NOTHING:
            return _NO_ACCESS
        # No rule goes on, so all deeper folders are alike. This one may still differ, by a rule for exactly its own path.
        # If it shows the same as an arbitrary subfolder, one access covers everything below.
        deeper = self._known_folder(f"{folder.path}{_ANY_NAME}/", (), folder.scanned)
        is_alike = (deeper.scanned, deeper.listed) == (folder.scanned, folder.listed)
        return self._access(folder, _ANY_NAME) if is_alike else folder

    def _known_folder(self, path: str, branches: Sequence[Branch], scanned: Detail) -> _Folder:
        scanned = max([scanned, *(each.detail for each in self._permitted(Operation.SCAN, path))])
        listed = max([scanned, *(each.detail for each in self._permitted(Operation.LIST, path))])
        return _Folder(path, branches, scanned, listed)

    def _access(self, folder: _Folder, name: str) -> Access:
        reads = self._permitted(Operation.READ, folder.path + name)
        with_data = max([folder.listed, *(each.detail for each in reads)])
        without_data = max([folder.listed, *(each.detail for each in reads if not each.needs_data)])
        return Access(with_data, without_data)

    def _permitted(self, operation: Operation, path: str) -> list[Disclosure]:
        permitted = []
        for disclosure in self._disclosures:
            if disclosure.operation is not operation:
                continue
            target = self._target(disclosure, path)
            # `parameters` is a function that returns the request's fields; `dict` returns none.
            if self._acl.check(target, operation, parameters=dict, wrap_ttl_seconds=self._wrap_ttl_seconds):
                permitted.append(disclosure)
        return permitted

    def _target(self, disclosure: Disclosure, path: str) -> str | Target:
        area = self._mount_path + disclosure.area
        if disclosure.guarded_at is None:
            return area + path
        # A rule that restricts the same path in another area, such as a `deny`, holds for this operation, too.
        guarding_area = self._mount_path + disclosure.guarded_at
        return Target(
            area + path,
            names=_names(area, path),
            others=lambda: [Target(guarding_area + path, names=_names(guarding_area, path))],
        )


def _names(area: str, path: str) -> dict[int, str]:
    """Return `Target.names`, which maps the index of each segment of the path to the whole path.

    For the area "secret/data/" and the path "a/b", that is {2: "a/b", 3: "a/b"}.
    """
    if not path:
        return {}
    start = area.count("/")
    segment_count = path.rstrip("/").count("/") + 1
    return dict.fromkeys(range(start, start + segment_count), path)
