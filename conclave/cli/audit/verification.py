"""The input and output of `conclave audit verify`. `audit_logs/verification/` has its rules.

The files are read here, but only the server has the keys of the MACs that chain their records. So the command asks the
server two things (`core/audit/chain/links.py` has the details):

* Its *checkpoints*: the last confirmed record of each *run*, an uninterrupted series of one node's records. They reveal a
  missing end.
* Whether each record is authentic. For that, it sends a *claim*: the record's digest and MAC. The server also names the
  record's *epoch*, the period in which the key of its MAC was in use.
"""

import base64
import io
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from conclave.audit_logs.files import LogFile
from conclave.audit_logs.verification.scanning import scan
from conclave.audit_logs.verification.verdict import Finding, Scope, Verdict, judge
from conclave.cli.command import Call, doing
from conclave.cli.output import show_document
from conclave.cli.table import table
from conclave.client.errors import EXIT_OK, CommandError, ServerError, UsageError
from conclave.core.audit.chain.links import CLAIM_BYTES, Checkpoint
from conclave.formats.text import TextError

EXIT_FINDINGS: Final = 3
FINDINGS_SHOWN_MAX: Final = 10
UNCHAINED: Final = (
    'No record has a chain, so none can be verified. The likely cause: the audit device lacks the option chain = "true". '
    "If it had that option when it wrote these records, they were changed."
)


def verify_files(call: Call) -> int:
    """Verify the files of a command line, print the verdict, and return the exit code."""
    flags = call.flags
    scope = Scope(
        nodes=tuple(flags.strings("node")),
        may_lack_start=flags.boolean("allow-missing-start"),
        may_lack_end=flags.boolean("allow-missing-end"),
        may_lack_logs=flags.boolean("allow-missing-logs"),
    )
    try:
        with doing("Error verifying the audit log"):
            # The checkpoints are fetched before the files are read. A later checkpoint could confirm a record that was
            # written after the reading, and that record would seem to be missing.
            checkpoints, epoch_ends_ns = _checkpoints(call)
            _check_nodes(scope, checkpoints)
            by_run = {each.run: each for each in checkpoints}
            scans = [scan(file, partial(_epochs, call), by_run, epoch_ends_ns) for file in _files(call)]
    except TextError as error:
        raise CommandError(f"Error reading {error}") from None
    verdict = judge(scans, checkpoints, scope, epoch_ends_ns)
    has_unchained_records = any(each.unchained for each in scans)
    has_chain = any(each.has_links for each in scans)
    if has_unchained_records and not has_chain:
        call.warn(UNCHAINED)
    if not show_document(call, msgspec.to_builtins(verdict)):
        call.out("\n".join(_lines(verdict)))
    return EXIT_OK if verdict.valid else EXIT_FINDINGS


def _checkpoints(call: Call) -> tuple[list[Checkpoint], dict[str, int]]:
    """Return the checkpoints, and the date at which each earlier epoch has ended, by its id."""
    response = call.client.fetch("GET", "sys/audit-chain")
    listed = _member(response, "checkpoints", list[dict[str, Any]])
    # The API shows a checkpoint as an object, but the struct is decoded from an array of its fields.
    rows = [[each.get(name) for name in Checkpoint.__struct_fields__] for each in listed]
    return _converted(rows, list[Checkpoint]), _member(response, "epoch_ends_ns", dict[str, int])


def _epochs(call: Call, claims: bytes) -> dict[int, str]:
    # Send concatenated claims to the server. Return the epoch of each valid one by its position, and leave out the invalid
    # ones. The epoch is "" for a record from before the first epoch.
    response = call.client.fetch("PUT", "sys/audit-chain/verify", {"claims": base64.b64encode(claims).decode()})
    invalid = _member(response, "invalid", set[int])
    epochs = _member(response, "epochs", dict[str, list[int]], default={})  # omitted if no record has one
    epoch_at = {position: epoch for epoch, positions in epochs.items() for position in positions}
    claim_count = len(claims) // CLAIM_BYTES
    return {position: epoch_at.get(position, "") for position in range(claim_count) if position not in invalid}


def _member[T](response: dict[str, Any], name: str, kind: type[T], default: object = None) -> T:
    data = _converted(response.get("data"), dict[str, Any])
    return _converted(data.get(name, default), kind)


def _converted[T](value: Any, kind: type[T]) -> T:
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        raise ServerError(f"the server's response is invalid: {error}") from None


def _check_nodes(scope: Scope, checkpoints: Sequence[Checkpoint]) -> None:
    known = sorted({each.node_id for each in checkpoints})
    for node in scope.nodes:
        if node not in known:
            raise UsageError(f'-node: "{node}" has no checkpoint; nodes with checkpoints: {", ".join(known) or "none"}')


def _files(call: Call) -> Iterator[LogFile]:
    """Open each file in turn; one that overlapping patterns name twice is read once."""
    for name in dict.fromkeys(call.arguments):
        if name == "-":
            stream = getattr(call.stdin, "buffer", None) or io.BytesIO(call.stdin.read().encode())
            yield LogFile("stdin", stream)
            continue
        try:
            opened = Path(name).open("rb")  # noqa: SIM115  (closed below; errors of the caller's loop are not ours)
        except OSError as error:
            raise TextError(name, error.strerror or type(error).__name__) from None
        with opened:
            yield LogFile(name, opened)


def _lines(verdict: Verdict) -> Iterator[str]:
    if verdict.valid:
        yield f"Success! The audit log is intact: {verdict.records} records."
    else:
        has_finding_in_file = any(each.file for each in verdict.findings)
        yield "The audit log is NOT intact." if has_finding_in_file else "A log is missing."
        yield from map(_described, verdict.findings[:FINDINGS_SHOWN_MAX])
        if len(verdict.findings) > FINDINGS_SHOWN_MAX:
            yield "There are more findings; use -format=json."
    if verdict.nodes:
        rows = [[str(value) for value in msgspec.structs.astuple(each)] for each in verdict.nodes]
        yield "\n" + table(["Device", "Node", "Records", "Unconfirmed", "First", "Last"], rows)
    if verdict.unconfirmed:
        yield f"\n{verdict.unconfirmed} records have no checkpoint yet: their removal would not be detected."
    yield from (f"Note: {note}" for note in verdict.notes)


def _described(finding: Finding) -> str:
    place = f"{finding.file}:{finding.line}: " if finding.file else ""
    request = f" (request {finding.request_id})" if finding.request_id else ""
    return f"{place}{finding.kind}{request}: {finding.detail}"
