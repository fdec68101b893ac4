"""Prints *answers*: the data of responses to questions about access, such as `sys/access/who`.

An empty list must not pass for proof that nobody has access, so an answer states its own limits, in sentences:

* `incomplete`: everything that the answer lacks, such as groups that the token may not read. It is printed first.
* `caveats`: those sentences of `incomplete` that apply whatever the client does. They are printed as one note.
* `checked`: what the server has examined.

A server's text is escaped, so that it cannot control the terminal.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from conclave.cli.command import FORMAT, Call
from conclave.cli.output import record, show_document, show_warnings
from conclave.cli.table import table
from conclave.client.errors import Rejected, ServerError
from conclave.client.responses import secret_of
from conclave.formats.spreadsheet import csv_lines
from conclave.formats.text import printable

LIST_FORMAT: Final = FORMAT._replace(help="table, json, yaml or csv.")
"""The flag -format with CSV. A command that declares this flag also needs `own_formats=("csv",)`."""

Rows = Sequence[Mapping[str, Any]]


def ask(call: Call, method: str, path: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Return the data of an answer. Print the server's warnings, except those that `incomplete` repeats."""
    params = fields if method == "GET" else None
    body = None if method == "GET" else fields
    try:
        secret = secret_of(call.client.fetch(method, path, params=params, body=body))
    except Rejected as error:
        if "unsupported path" in " ".join(error.messages):
            raise ServerError(f"this server has no {path}; it needs a newer Conclave") from None
        raise
    if not isinstance(secret.data, dict):
        raise ServerError("data from server response is empty")
    incomplete = secret.data.get("incomplete") or ()
    show_warnings(call, [printable(each) for each in secret.warnings or () if each not in incomplete])
    return secret.data


def show_answer(call: Call, answer: Mapping[str, Any], columns: Sequence[str] = (), rows: Rows = ()) -> bool:
    """Print an answer as JSON or YAML, or its rows as CSV, and return True.

    If the format is a table, print only the answer's `remarks`, and return False: the caller must then print the table.
    """
    is_csv = call.flags.text("format").lower() == "csv"
    if not is_csv:
        incomplete_first = record(**{"incomplete": answer.get("incomplete") or [], **answer})
        if show_document(call, incomplete_first):
            return True
    lines = "".join(f"{each}\n" for each in remarks(answer))
    if is_csv:
        if lines:
            call.warn(lines)  # On stdout, they would break the CSV.
        call.out(csv_lines([columns, *_cells(columns, rows)]), end="")
        return True
    if lines:
        call.out(lines)
    return False


def show_table(call: Call, answer: Mapping[str, Any], text: str, nothing: str) -> None:
    """Print the table `text`, and `checked` to stderr. If `text` is empty, print `nothing` and `checked` to stdout."""
    checked = printable(" ".join(answer["checked"]))
    call.out(text or f"{nothing} {checked}".rstrip())
    if text and checked:
        call.warn(checked)


def remarks(answer: Mapping[str, Any]) -> list[str]:
    """Return a line for each sentence of `incomplete` that is no caveat, and one line for all caveats."""
    caveats = answer.get("caveats") or []
    lines = [f"Incomplete: {each}" for each in answer.get("incomplete") or () if each not in caveats]
    if caveats:
        lines.append(f"Note: {' '.join(caveats)}")
    return [printable(each) for each in lines]


def rows_table(columns: Sequence[str], rows: Rows) -> str:
    """Return a table with these fields of each row."""
    return table([name.replace("_", " ").title() for name in columns], _cells(columns, rows))


def _cells(columns: Sequence[str], rows: Rows) -> list[list[str]]:
    return [[_cell(row.get(name)) for name in columns] for row in rows]


def _cell(value: object) -> str:
    if isinstance(value, list):
        return ", ".join(map(_cell, value))
    return "" if value is None else printable(str(value))
