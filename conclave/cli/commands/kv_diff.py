"""`kv diff`: the keys in which two secrets or trees differ. The work is in `copying/kv/differences.py`."""

import json
from collections.abc import Iterator
from typing import Any, Final

from conclave.cli.command import FORMAT, Call, command
from conclave.cli.commands.kv_trees import RECURSIVE, connected, list_findings, with_progress
from conclave.cli.flags import Flag, Kind
from conclave.cli.kv_paths import MOUNT, kv_folder, nothing_at
from conclave.cli.output import show_document
from conclave.client.errors import EXIT_OK, EXIT_SERVER
from conclave.formats.documents.json_text import compact_json, parse_json
from conclave.formats.text import printable
lazy from conclave.copying.kv.differences import Difference, compare, walk_both
lazy from conclave.copying.kv.model import Folder
lazy from conclave.copying.kv.trees import exists
lazy from conclave.copying.outcome import Report
lazy from conclave.copying.remote import Remote

EXIT_DIFFERENT: Final = 1
_SIGNS: Final = {"added": "+", "removed": "-", "changed": "~"}


@command(
    "kv diff [options] A B",
    FORMAT,
    MOUNT,
    RECURSIVE,
    Flag("show-values", "Print the values that differ.", Kind.BOOLEAN),
    arguments=(2, 2),
    usage_exit_code=EXIT_SERVER,
)
def diff(call: Call) -> int:
    """Compare the current data of two secrets or trees, by key and without showing values.

    "-" marks a key that only A has, "+" one that only B has, and "~" a different value. Two folders need no -recursive. As
    with diff, the exit code is 0 if both are equal, 1 if they differ, and 2 if anything could not be compared.

        $ conclave kv diff staging/shop production/shop
        $ conclave kv diff -show-values -mount=secret shop/db shop/db-replica
    """
    with_values = call.flags.boolean("show-values")
    with connected(call, "Error comparing") as (remote, report):
        left = kv_folder(call, 0)
        right = kv_folder(call, 1)
        rows: list[dict[str, Any]] = []  # one for each secret that differs; this is also the output in JSON
        has_left = False  # whether A has any secret
        has_right = False
        for each in _compared(call, remote, left, right, report):
            has_left = has_left or each.left is not None
            has_right = has_right or each.right is not None
            if each.problem:
                report.skip(left.shown(each.path), each.problem, remedy="")
            elif each.change != "equal":
                keys = _changed_keys(each, with_values=with_values)
                rows.append(
                    {"a": left.shown(each.path), "b": right.shown(each.path), "change": each.change, "keys": keys}
                )
    list_findings(call, report)
    # A side without any secret is an error. But if something was skipped, that side may only have been unreadable.
    if not report.skipped:
        if not has_left:
            raise nothing_at(left.shown(""))
        if not has_right:
            raise nothing_at(right.shown(""))
    if not show_document(call, rows):
        for row in rows:
            call.out("\n".join(map(printable, _lines(row))))
    if report.skipped:
        return EXIT_SERVER
    return EXIT_DIFFERENT if rows else EXIT_OK


def _compared(call: Call, remote: Remote, left: Folder, right: Folder, report: Report) -> Iterator[Difference]:
    """Compare two secrets if both arguments name one, and otherwise two trees."""
    # Each argument is a `Folder`, and paths are relative to it. The path "" is the secret at the argument's own path, which
    # is compared too (`with_itself`), unless a trailing slash says that only a folder is meant.
    with_itself = not any(each.endswith("/") for each in call.arguments)
    may_be_secrets = with_itself and not call.flags.boolean("recursive")
    if may_be_secrets and exists(remote, left) and exists(remote, right):
        # This listing serves only the warning, so its failures go to a report that nobody reads.
        first_below = next(walk_both(remote, left, right, Report(), with_itself=False), "")
        if first_below:
            call.warn("There are also secrets below these paths; -recursive compares them, too.")
        return compare(remote, left, right, [""])
    paths = list(with_progress(call, "Listing", walk_both(remote, left, right, report, with_itself=with_itself)))
    return with_progress(call, "Comparing", compare(remote, left, right, paths), len(paths))


def _changed_keys(difference: Difference, *, with_values: bool) -> list[dict[str, Any]]:
    sides = {"a": difference.left or {}, "b": difference.right or {}} if with_values else {}
    rows = []
    for key, change in difference.keys():  # noqa: SIM118  (it is no mapping)
        if change == "equal":
            continue
        row: dict[str, Any] = {"key": key, "change": change}
        for side, data in sides.items():
            if key in data:
                row[side] = parse_json(data[key])
        rows.append(row)
    return rows


def _lines(row: dict[str, Any]) -> Iterator[str]:
    yield f"--- {row['a']}" + (" (missing)" if row["change"] == "added" else "")
    yield f"+++ {row['b']}" + (" (missing)" if row["change"] == "removed" else "")
    for each in row["keys"]:
        values = " -> ".join(_text(each[side]) for side in ("a", "b") if side in each)
        yield f"{_SIGNS[each['change']]} {each['key']}" + (f": {values}" if values else "")


def _text(value: Any) -> str:
    """Return JSON, which shows types and white space."""
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str) else compact_json(value)
