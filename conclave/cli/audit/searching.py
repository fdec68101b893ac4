"""`conclave audit search` with files. It needs no server: the log itself tells which login an entity has.

A search reads the files up to four times:

1. If the user has named a person, to find that person's entity and logins.
2. To find the requests.
3. If the path seems misspelt, to suggest a similar one.
4. If rows have an entity but no name, to find the names.

`audit_logs/search/query.py` has the queries, their results, and most of the sentences about a result.
"""

import math
import re
import shutil
import tempfile
import time
from collections.abc import Mapping
from contextlib import ExitStack, nullcontext
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

from msgspec.structs import replace

from conclave.audit_logs.files import LogFile
from conclave.audit_logs.search.periods import to_second
from conclave.audit_logs.search.query import (
    ROWS_MAX,
    SUCCESSES,
    Found,
    Grouping,
    Query,
    coverage,
    doubt,
    person_in,
    query_of,
    unchecked,
)
from conclave.audit_logs.search.scanner import Scanner
from conclave.cli.command import Call
from conclave.client.errors import CommandError, UsageError
from conclave.client.spelling import did_you_mean

HINT_SECONDS: Final = 0.3
"""How long the log is read for a path that is like a misspelt one."""
# The paths, and the types of mounts, in which one object may have several paths; see `_other_routes`.
_WITH_OTHER_ROUTES: Final = re.compile(r"^(auth|identity|sys)/|/(issue|sign|issuer)/")
_TYPES_WITH_OTHER_ROUTES: Final = frozenset({"aws", "gcp", "ns_identity", "ns_system", "pki", "ssh", "transit"})


def search_files(call: Call, fields: dict[str, Any], who: str) -> dict[str, Any]:
    """Return the same data as `sys/audit-search`, from the files that are the call's arguments.

    Args:
        fields: the arguments of `query_of`.
        who: the name or id of the person whose requests are wanted; empty for everybody.
    """
    with ExitStack() as stack:
        try:
            query = query_of(**fields, now_ns=time.time_ns())
            copies = {name: _copy(call, name, stack) for name in dict.fromkeys(call.arguments)}
            search = partial(_search, copies)
            if who:
                people = search(Query(who=(who,), grouping=Grouping.PEOPLE))
                # The record of a failed login has no entity, so the search also needs the names of the person's logins.
                logins = {row.name for row in people.rows if row.name}
                found = search(replace(query, who=(person_in(people, who), *logins)))
            else:
                people = Found()
                found = search(query)
            path_warning = doubt(query, found)  # not empty if the path seems misspelt, or lacks the slash of a folder
            if path_warning and not found.is_folder:
                everything = search(Query(grouping=Grouping.SUMMARY, limit=ROWS_MAX), HINT_SECONDS)
                path_warning += _similar_path_hint(query.paths[0], everything)
        except ValueError as error:
            raise UsageError(str(error)) from None
        names = _names(people) | _names(found)
        unnamed = {row.entity_id for row in found.rows if row.entity_id and row.entity_id not in names}
        if unnamed:
            names |= _names(search(Query(who=tuple(unnamed), grouping=Grouping.PEOPLE, limit=ROWS_MAX)))
    if not found.first_ns:
        found.incomplete.append("The files have no audit records.")
    elif 0 < query.since_ns < found.first_ns:
        found.incomplete.append(f"The files have no records before {to_second(found.first_ns)}.")
    incomplete = [
        *filter(None, [path_warning, _other_routes(query, found)]),
        *found.incomplete,
        *unchecked(people.namesakes),  # other logins with a similar name, which may be the same person
    ]
    rows = [row.shown(names.get(row.entity_id)) for row in found.rows]
    return {
        "incomplete": incomplete,
        "checked": coverage(query, who, found),
        "requests": rows,
    }


def _similar_path_hint(path: str, everything: Found) -> str:
    paths = {row.namespace + row.path for row in everything.rows if row.outcome in SUCCESSES}
    # The log has a kv secret as "secret/data/app", but people also write "secret/app".
    paths |= {each.replace("/data/", "/", 1) for each in paths}
    if path.endswith("/*"):  # Compare a folder with the folders of the same depth: "kv/app/db" becomes "kv/app/*".
        paths = {"/".join([*each.split("/")[: path.count("/")], "*"]) for each in paths}
    return did_you_mean(path, sorted(paths)).replace("\n", " ")


def _other_routes(query: Query, found: Found) -> str:
    """Return a warning if the queried object may have other paths, which this search misses; "" otherwise.

    An entity, for example, has one path with its name and one with its id, and only a server knows that they belong together.
    A kv secret needs no warning, because all its paths contain its name.
    """
    path = next(iter(query.paths), "*")
    has_others = _WITH_OTHER_ROUTES.search(path) or any(
        row.mount_type in _TYPES_WITH_OTHER_ROUTES for row in found.rows
    )
    is_whole_mount = path.endswith("*") and path.count("/") < 2  # such as "secret/*", or all mounts: "*"
    if is_whole_mount or not has_others:
        return ""
    return f"Other routes to the same objects as {path}, such as an id, are not checked. A search without files covers them."


def _copy(call: Call, name: str, stack: ExitStack) -> IO[bytes] | None:
    """Copy a pipe to a private file without a name, because a search may need several passes; None for a regular file."""
    try:
        if name != "-" and Path(name).is_file():
            return None
        copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115  (the stack closes it)
        with nullcontext(call.stdin.buffer) if name == "-" else Path(name).open("rb") as pipe:
            shutil.copyfileobj(pipe, copy)
        copy.flush()
    except OSError as error:
        raise CommandError(f"Error reading {name}: {error.strerror}") from None
    return copy


def _search(copies: Mapping[str, IO[bytes] | None], query: Query, seconds: float = math.inf) -> Found:
    scanner = Scanner(query, "The log", time.monotonic() + seconds)
    for name, copy in copies.items():
        try:
            with nullcontext(copy) if copy else Path(name).open("rb") as stream:
                stream.seek(0)
                scanner.scan(LogFile(name, stream), "stdin" if name == "-" else name)
        except TimeoutError:  # The scanner has reached its deadline; the rows so far are the result.
            break
        except OSError as error:
            scanner.note(f"cannot be read in {name}: {error.strerror}")
    return scanner.found()


def _names(found: Found) -> dict[str, str]:
    """Return the names of entities, by id."""
    return {row.entity_id: row.name for row in found.rows if row.entity_id and row.name}
