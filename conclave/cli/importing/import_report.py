"""Prints the report of an import: counts by kind, then what is left out, and what behaves differently.

A report has `counts` by kind; `skipped` and `changed`, lists of `path`, `reason` and `remedy`; and maybe `unlisted`, the
number of further entries, and `notices`, a list of sentences.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from conclave.cli.command import Call
from conclave.cli.output import show_document
from conclave.cli.table import table, wrapped
from conclave.formats.text import printable


def show_report(call: Call, report: Mapping[str, Any], heading: str) -> None:
    """Print a report in the selected format; only a table has the heading."""
    if not show_document(call, report):
        call.out("\n\n".join([heading, *_paragraphs(report)]))


def _paragraphs(report: Mapping[str, Any]) -> Iterator[str]:
    counts = [[printable(kind).replace("_", " "), str(count)] for kind, count in sorted(report["counts"].items())]
    if counts:
        yield table(["Kind", "Count"], counts)
    for title, findings in (("Left out", report["skipped"]), ("Behaves differently", report["changed"])):
        if findings:
            yield f"{title} ({len(findings)}):"
            yield from _groups(findings)
    if report.get("unlisted"):
        yield f"{report['unlisted']} more are not listed."
    elif not report["skipped"] and not report["changed"]:
        yield "Nothing is left out, and nothing behaves differently."
    yield from (wrapped(printable(notice), "") for notice in report.get("notices", ()))


def _groups(findings: Sequence[Mapping[str, str]]) -> Iterator[str]:
    """Yield one paragraph for all paths with the same reason and remedy."""
    paths_by_cause: dict[tuple[str, str], list[str]] = {}
    for finding in findings:
        cause = (finding["reason"], finding.get("remedy", ""))
        paths_by_cause.setdefault(cause, []).append(finding["path"])
    for (reason, remedy), paths in paths_by_cause.items():
        explained = (("Reason", reason), ("Remedy", remedy))
        lines = [wrapped(f"{label}: {printable(text)}", "      ") for label, text in explained if text]
        yield "\n".join([*(f"  {printable(path)}" for path in paths), *lines])
