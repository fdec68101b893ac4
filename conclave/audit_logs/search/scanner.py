"""Searches the files of an audit log in one pass. `query.py` defines the `Query`, the `Row` and the result, `Found`.

Parsing costs far more than reading. So only lines with the query's *words* are parsed: bytes that a matching record must
contain. A record about `secret/shop/db` has `secret/`, `shop/` and `db`, wherever its namespace ends and `data/` is inserted.
A file is read in *blocks* of many lines, and each block is searched for the word that is rarest in a recent sample. JSON can
spell a word with escapes, so every line with such an escape is parsed, too.

A line is parsed if it has a word of each *required* group, or any *sufficient* word. Sufficient words mark the records that
matter without the query's words: a denial, the move of a mount, and the *test record* that a device writes when it is
enabled.

An empty result for "alice at secret/shop/db" may mean that she has not used the path, or that the path is misspelt. To tell
these apart, only the path's words are required at first. Once anybody's request for that path has succeeded, the path is
*known*, and the words for the person, the operation and so on become required, too.

`kv get -mount=secret shop/db` first looks up only `secret`, and stops if that is refused. So a refused look-up above the
query's path may have been an attempt on it, if the look-up names the path's mount, or that mount is unknown. The log may
reveal the mount only later, so these rows wait in `_refusals` until `found`.
"""

import io
import math
import re
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import lru_cache, partial
from typing import Final, NamedTuple

from conclave.audit_logs.files import LogFile
from conclave.audit_logs.search.fingerprints import SETTINGS, logged_in
from conclave.audit_logs.search.lines import lines_with
from conclave.audit_logs.search.parsing import TEST_PATH, Record, is_cut, record_of
from conclave.audit_logs.search.periods import Edge, Period, gaps, to_second
from conclave.audit_logs.search.query import SUCCESSES, Found, Grouping, Outcome, Query, Row, Rows
from conclave.audit_logs.search.spellings import LOOKUP, MEANT
from conclave.core.audit.chain.links import link_of
from conclave.formats.network.user_names import bare_name, without_realm
from conclave.formats.text import TextError

type Words = tuple[bytes, ...]
"""A group of alternative words. A line fits the group if it has one of them."""

_TEST: Final = b'"operation":"update","namespace":{"id":"root"},"path":"%b' % TEST_PATH.encode()
"""In the test record of a new device. A longer word is found faster."""
_DENIED: Final = b"permission denied"
"""A refused look-up of a mount may lack the words of the path that its client wanted."""
_REMOUNT: Final = "sys/remount"
_SAMPLE_BYTES: Final = 1 << 16
_SAMPLE_BLOCKS: Final = 64
"""After this many blocks, the required groups are sorted again, by how rare their words are in the start of a block."""
_WORDS_MAX: Final = 16
"""Each word needs a pass over the block, so more are slower than parsing."""


class _Match(NamedTuple):
    """How the object of a record compares with the query. Each of its paths comes with the operations that it counts as."""

    objects: list[tuple[str, set[str]]]  # all paths, from `Record.objects`
    fitting: list[set[str]]  # the operations at those paths that the query names
    # Whether the record has one of the query's `routes`. A route is another path and operation that reach the query's object,
    # such as the path with its id instead of its name.
    is_routed: bool


class Scanner:
    """One search of one log.

    Args:
        subject: starts each sentence about the log, such as "The log".
        deadline: a value of `time.monotonic`.
    """

    def __init__(self, query: Query, subject: str, deadline: float = math.inf) -> None:
        self._query = query
        self._subject = subject
        self._deadline = deadline

        # The query, in the forms that records are compared with.
        self._who = frozenset(query.who) - {""}
        self._display_names = {each.replace("/", "-") for each in self._who}
        self._short_names = set(map(_short, self._who)) if query.grouping is Grouping.PEOPLE else set()
        self._paths = {each.rstrip("/") for each in query.paths if not each.endswith("*")}
        self._prefixes = tuple(each[:-1] for each in query.paths if each.endswith("*"))
        self._folders = tuple(f"{each}/" for each in self._paths)

        # The words that select the lines to parse.
        self._required = _path_words(query) or _other_words(query)
        self._sufficient = (_TEST, _DENIED, b'"path":"%b"' % _REMOUNT.encode()) if query.paths else (_TEST,)
        self._escapes = _escapes(query)

        # What the log has shown about the query's path.
        self._is_known = False
        self._is_folder = False
        # The mounts of the query's path. A search without a server learns them from a successful request for that path.
        self._mounts = set(query.mounts.values())

        # The parts of the result.
        self._rows = Rows(query)
        self._refusals: defaultdict[str, Rows] = defaultdict(partial(Rows, query))  # by the path that was looked up
        self._namesakes: dict[str, str] = {}  # logins with a name like one in the query, by the ids of their entities
        self._periods: list[Period] = []  # the first and the last record of each file
        self._enabled_ns = 0  # when the device was last enabled: the time of its latest test record
        self._names: list[str] = []  # of the files
        self._incomplete: dict[str, None] = {}  # an ordered set of sentences

    def scan(self, file: LogFile, label: str) -> None:
        """Search a file, which sentences call `label`. Raises `TimeoutError` after the deadline."""
        self._names.append(file.name)
        first = None
        # The file's last record is looked for in its last two blocks.
        last_block = b""
        previous_block = b""
        try:
            for number, block in enumerate(file.blocks()):
                if time.monotonic() > self._deadline:
                    raise TimeoutError
                if number % _SAMPLE_BLOCKS == 0:
                    self._required.sort(key=partial(_cost, block[:_SAMPLE_BYTES]))
                if first is None:
                    first = _edge(block.split(b"\n"))
                previous_block = last_block
                last_block = block
                self._search_block(block, label, has_records=first is not None)
        except TextError as error:
            self.note(f"cannot be read in {label}: {error.problem}")
        if first:
            last_lines = (previous_block + last_block).split(b"\n")
            last = _edge(reversed(last_lines)) or first
            self._periods.append(Period(file.name, first, last))
        elif last_block.strip():
            self.note(
                f"has no records in {label}. Each must be one line of JSON, as the server wrote it. Convert another "
                "layout first, such as Docker's: `jq -j .log FILE | conclave audit search -`"
            )

    def _search_block(self, block: bytes, label: str, *, has_records: bool) -> None:
        """`has_records`: the file has shown a record so far. If not, it may have another layout instead of damage."""
        for line in _candidates(block, self._required, self._sufficient, self._escapes):
            if record := record_of(line):
                self._take(record, line)
            elif has_records and line.strip():
                self.note(f"has damaged records in {label}")
        # A record that was cut off may have lost the query's words, so the end of every line is checked.
        if any(is_cut(line) for line in io.BytesIO(block) if line[-2:] != b"}\n" and line != b"\n"):
            self.note(f"has damaged records in {label}")

    def note(self, fault: str) -> None:
        """Add a reason why the result is incomplete."""
        self._incomplete[f"{self._subject} {fault}."] = None

    def found(self) -> Found:
        """Return the result. Call it once, after the last `scan`."""
        for gap in gaps(self._periods, self._names, self._query.since_ns):
            self.note(gap)
        first = min((each.first for each in self._periods), key=lambda edge: edge.time_ns, default=None)
        if first and self._enabled_ns > max(first.time_ns, self._query.since_ns):
            self.note(f"may lack records before {to_second(self._enabled_ns)}, when its device was enabled again")
        for path, rows in self._refusals.items():  # With `-mount`, a client looks up only the mount.
            may_be_mount = not self._mounts or path in self._mounts
            if may_be_mount:
                for row in rows.found(()).rows:
                    self._rows.add(row)
        found = self._rows.found(self._incomplete)
        found_people = {row.entity_id or row.name for row in found.rows}
        found.namesakes = {key: name for key, name in self._namesakes.items() if key not in found_people}
        found.is_known = self._is_known
        found.is_folder = self._is_folder
        # Fingerprints are digests of a record's hashed values, for a comparison with today's secret (`fingerprints.py`).
        # Before the device was last enabled, it hashed with another key, so those of earlier rows cannot be compared.
        for row in found.rows:
            if (row.first_ns or row.time_ns) < self._enabled_ns:
                row.fingerprints = ()
        if first:
            found.last_ns = max(each.last.time_ns for each in self._periods)
            found.first_ns = first.time_ns
            found.enabled_ns = first.time_ns if first.is_test else 0
        return found

    def _take(self, record: Record, line: bytes) -> None:
        # Learn from a parsed record about the device and the query's path, and keep its row if it fits the query.
        query = self._query
        if record.is_test:
            self._enabled_ns = max(self._enabled_ns, record.time_ns)
            return
        is_asked = True  # whether the record has the query's path and operation
        if query.paths or query.operations:
            match = self._match(record)
            is_asked = match.is_routed or any(map(self._has_operation, match.fitting))
            if query.paths:
                self._note_remount(record)
                self._learn_about_path(record, match)
        # A refused look-up above the query's path is kept, too, but in `_refusals`: only `found` can tell whether it counts.
        refused = record.refused_path
        is_refused_above_path = refused and any(each.startswith(refused) for each in query.paths)
        if not (is_asked or is_refused_above_path):
            return
        if query.policy and query.policy not in (record.auth.policies or ()):
            return
        if query.who and not self._is_by_person(record):
            self._note_namesake(record)
            return
        if row := self._row_of(record, line):
            rows = self._rows if is_asked else self._refusals[refused]
            rows.add(row)

    def _row_of(self, record: Record, line: bytes) -> Row | None:
        """Return None unless the record has the query's time and outcome."""
        query = self._query
        row = record.row()
        if row.time_ns < query.since_ns or (query.outcomes and row.outcome not in query.outcomes):
            return None
        if query.grouping is Grouping.READS and _needs_fingerprints(row):
            row.fingerprints = logged_in(line)
        return row

    def _is_by_person(self, record: Record) -> bool:
        """Tell whether the query names the client of a record."""
        auth = record.auth
        if record.is_before_login:  # In the request of a login, `auth` describes an earlier token, not who logs in.
            return False
        entity_id = auth.entity_id or auth.creator_entity_id
        if entity_id in self._who or auth.display_name in self._display_names or record.failed_login in self._who:
            return True
        return not self._who.isdisjoint(record.names())

    def _note_namesake(self, record: Record) -> None:
        """Note the client of another person's record if its name resembles one in the query."""
        if not self._short_names or record.is_before_login:
            return
        names = record.names()
        if not names:
            return
        auth = record.auth
        similar = (*names, *(auth.metadata or {}).values())
        if not self._short_names.isdisjoint(map(_short, similar)):
            entity_id = auth.entity_id or auth.creator_entity_id
            self._namesakes[entity_id or names[0]] = names[0]

    def _match(self, record: Record) -> _Match:
        query = self._query
        objects = list(record.objects(query.mounts))
        fitting = [operations for path, operations in objects if not query.paths or self._fits(path)]
        is_routed = any(
            route.fits(path, operations, record.request.data) for route in query.routes for path, operations in objects
        )
        return _Match(objects, fitting, is_routed)

    def _note_remount(self, record: Record) -> None:
        """A query without the accessors of its mounts cannot follow one that has moved."""
        if not self._query.mounts and record.request.path == _REMOUNT and record.row().outcome in SUCCESSES:
            self.note(
                f"has a mount that was moved at {to_second(record.time_ns)}. Requests at its other path are not checked"
            )

    def _learn_about_path(self, record: Record, match: _Match) -> None:
        """Until the query's path is known, note whether a record shows that it exists, or that it is a folder."""
        if self._is_known:
            return
        if not match.fitting:
            self._is_folder |= any(path.startswith(self._folders) for path, _ in match.objects)
        if match.fitting or match.is_routed:
            self._confirm_path(record)

    def _confirm_path(self, record: Record) -> None:
        """If this request for the query's path was served, the path is not misspelt, and the other words count, too."""
        query = self._query
        request = record.request
        # `_fits` ignores a last slash, so a listing of the folder `shop/` fits a query for the secret `shop`. Such a request
        # confirms the path only if the query has a wildcard, or asks for that operation.
        is_meant = self._prefixes or not request.path.endswith("/") or request.operation in query.operations
        if not is_meant or record.row().outcome not in SUCCESSES:
            return
        self._is_known = True
        if request.mount_point and not query.mounts:
            namespace = request.namespace.path
            self._mounts.add(namespace + request.mount_point.removeprefix(namespace))
        self._required += _other_words(query)

    def _fits(self, path: str) -> bool:
        return path.rstrip("/") in self._paths or path.startswith(self._prefixes)

    def _has_operation(self, operations: set[str]) -> bool:
        asked = self._query.operations
        return not asked or not operations.isdisjoint(asked)


@lru_cache(maxsize=4096)
def _short(name: str) -> str:
    # Two logins are namesakes if their names are equal in this form, which lacks the mount.
    return bare_name(name.rpartition("/")[2])


def _escapes(query: Query) -> Words:
    """Return the starts of the escapes that can spell a character of the query."""
    has_special = re.search(r'["\\\x00-\x1f]', "".join((*query.paths, *query.who, query.policy)))
    return (b"\\",) if has_special else (b"\\u", b"\\/")


def _path_words(query: Query) -> list[Words]:
    # Return a group for each segment that all of the query's paths have. A record from before the move of a mount has
    # another path, but the same accessor. So the accessor is an alternative to each segment of the mount's path.
    paths = (*query.paths, *(each.path for each in query.routes))
    if not paths:
        return []
    segments_by_path = [set(re.findall("[^/]+/?", path.rstrip("*/"))) for path in paths]
    required = []
    for segment in sorted(set.intersection(*segments_by_path)):
        name = segment.rstrip("/")
        if name in ("data", "metadata"):  # A request for the same kv secret may have `destroy/` here, for example.
            continue
        accessors = [accessor for accessor, mount in query.mounts.items() if name in mount.split("/")]
        required.append([segment, *accessors])
    return _encoded(required)


def _other_words(query: Query) -> list[Words]:
    # Return the groups for all but the path: the policy, the operations, the person and the outcome. `_encoded` drops the
    # groups of fields that the query leaves empty.
    asked = {*query.operations, *(each.operation for each in query.routes)} if query.operations else ()
    operations = [f'"{each}"' for name in asked for each in MEANT.get(name, (name,))]
    if "delete" in asked:  # An update at these kv paths counts as a deletion.
        operations += ["delete/", "destroy/"]
    if "read" in asked:  # A recovery from a snapshot counts as a read of its source.
        operations.append('"recover"')
    required = [[query.policy]]
    if operations:  # A refused look-up of a mount counts as every operation.
        required.append([*operations, LOOKUP])
    if len(query.who) <= _WORDS_MAX:
        required.append([without_realm(each.rpartition("/")[2]) for each in query.who])
    elif query.grouping is Grouping.PEOPLE:
        # A search for this many people looks for the names of entities that only child tokens have shown. The records of a
        # child token have no name, but the record of its creation has the name of its parent.
        required.append(["auth/token/create"])
    if query.outcomes == (Outcome.DENIED,):
        required.append(['"error"'])
    if query.grouping not in (Grouping.NONE, Grouping.PEOPLE):  # The other groupings need the outcome of a request.
        required.append(['"response"'])
    return _encoded(required)


def _encoded(required: Iterable[list[str]]) -> list[Words]:
    """Encode each group of alternative words. Drop a group that has no words, or an empty word, which every line has."""
    return [tuple(each.encode(errors="replace") for each in words) for words in required if words and all(words)]


def _cost(sample: bytes, words: Words) -> float:
    """Rank a group of words for the search of a block: rare words are cheapest, and among equally rare ones the long ones."""
    return sum(sample.count(each) + 1 / len(each) for each in words)


def _candidates(block: bytes, required: list[Words], sufficient: Words, escapes: Words) -> Iterator[bytes]:
    # Yield the lines of a block that are worth parsing. Of the required groups, the whole block is searched only for the
    # first, which `scan` has sorted to be the cheapest. The other groups are checked in the lines that this search finds.
    if not required:
        yield from block.split(b"\n")
        return
    if b"\\" in block:
        sufficient += escapes
    ends_by_start = dict(span for word in (*required[0], *sufficient) for span in lines_with(block, word))
    for start, end in ends_by_start.items():
        line = block[start:end]
        if any(map(line.__contains__, sufficient)) or all(any(map(line.__contains__, words)) for words in required):
            yield line


def _edge(lines: Iterable[bytes]) -> Edge | None:
    """Describe the first record that has a time. Vault's test record has none, so it passes `is_test` on to the next."""
    is_test = False
    for line in lines:
        if record := record_of(line):
            is_test |= record.is_test
            if record.time_ns:
                return Edge(record.time_ns, link_of(line), is_test)
    return None


def _needs_fingerprints(row: Row) -> bool:
    if row.mount_type in ("kv", "generic", "approle"):
        return True
    return row.operation != "read" and SETTINGS.search(row.path) is not None
