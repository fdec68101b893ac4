"""The commands `conclave pki …` for certificate authorities: health-check, issue, reissue, list-intermediates, verify-sign.

This module reads their arguments and prints their results. `cli/pki/` does the work, through the API of the pki engine.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from conclave.cli import reading
from conclave.cli.command import ANY_NUMBER, FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import record, show_document, show_written
from conclave.cli.table import table
from conclave.cli.values import parse_data
from conclave.client.errors import EXIT_OK, CommandError, ServerError, UsageError
from conclave.formats.documents.json_text import cell, parse_json, pretty_json
from conclave.formats.text import without_last_commas
lazy from conclave.cli.pki import findings, health, issuers, template
lazy from conclave.cli.pki.findings import Finding, Mount

_INDICATORS: Final = {"default": 2, "informational": 2, "warning": 3, "critical": 4, "permission": 5}
"""For each value of -return-indicator, the status of the mildest finding that becomes the exit code.

A finding is one result of a health check. The help of `health_check` lists the numbers.
"""
_NEW_ISSUER: Final = (
    FORMAT,
    Flag("issuer_name", "The name of the new issuer."),
    Flag("type", "internal generates a key; existing uses the mount's key in the field key_ref.", default="internal"),
)
_CRITERIA: Final = {
    "subject_match": Flag("subject_match", "The child must name the parent as its issuer.", Kind.BOOLEAN, True),
    "key_id_match": Flag("key_id_match", "The child must name the id of the parent's key.", Kind.BOOLEAN, True),
    "signature_match": Flag("direct_sign", "The parent must have signed the child.", Kind.BOOLEAN, True),
    "trust_match": Flag("indirect_sign", "A valid chain must lead from the child to the parent.", Kind.BOOLEAN, True),
    "path_match": Flag("path_match", "The child's ca_chain must contain the parent.", Kind.BOOLEAN),
}
"""For each result of `verify-sign`, the flag with which `list-intermediates` requires that result to be true."""


@command(
    "pki health-check [options] MOUNT",
    FORMAT,
    Flag("default-disabled", "Run only the checks that the configuration enables.", Kind.BOOLEAN),
    Flag("health-config", "JSON file with settings of the checks, in the form that -list prints."),
    Flag("list", "Print the checks and their default settings instead of running them.", Kind.BOOLEAN),
    Flag(
        "return-indicator",
        "The mildest finding that sets the exit code: informational, warning, critical or permission.",
        default="default",
    ),
    arguments=(0, 1),
)
def health_check(call: Call) -> int:
    """Check a pki mount for expiring issuers and risky settings.

    The exit code is that of the worst finding: 0 none, 2 informational, 3 warning, 4 critical, 5 the server lacks an
    endpoint that a check needs, 6 the token lacks a permission. 1 means that the checks could not run.

        $ conclave pki health-check -return-indicator=warning pki
    """
    lowest = _INDICATORS.get(call.flags.text("return-indicator"))
    if lowest is None:
        raise UsageError(f"-return-indicator must be one of {', '.join(_INDICATORS)}")
    checks = health.configured(_health_config(call), is_default_enabled=not call.flags.boolean("default-disabled"))
    if call.flags.boolean("list"):
        if not show_document(call, health.DEFAULTS):
            call.out(f"Default health check config:\n{pretty_json(health.DEFAULTS)}")
        return EXIT_OK
    if not call.path_argument():
        raise UsageError("Not enough arguments (expected mount path, got nothing)")
    mount = findings.Mount(call.client, call.path_argument())
    with _failing_with_code_1(), doing("Failed to run health check"):
        report = health.examine(mount, checks)
    _show_report(call, mount, report)
    worst = max((int(each.status) for found in report.values() for each in found), default=EXIT_OK)
    return worst if worst >= lowest else EXIT_OK


def _health_config(call: Call) -> object:
    file = call.flags.text("health-config")
    try:
        return parse_json(without_last_commas(reading.document(file, call.stdin))) if file else {}
    except ValueError as error:
        raise UsageError(f"Failed to read the health configuration: {error}") from error


def _show_report(call: Call, mount: Mount, report: Mapping[str, list[Finding]]) -> None:
    shown = {
        name: [
            record(status_code=int(status), status=status.name.lower(), endpoint=mount.absolute(path), message=message)
            for status, path, message in found
        ]
        for name, found in report.items()
    }
    if not show_document(call, shown):
        columns = ("status", "endpoint", "message")
        for name, found in shown.items():
            rows = [[each[column] for column in columns] for each in found]
            call.out(f"{name}\n{'-' * len(name)}\n{table(columns, rows)}\n\n")


@command("pki issue [options] PARENT CHILD-MOUNT K=V...", *_NEW_ISSUER, arguments=(3, ANY_NUMBER))
def issue(call: Call) -> int:
    """Create an intermediate in a mount, signed by a parent issuer.

    K=V pairs are the fields of intermediate/generate and sign-intermediate.

        $ conclave pki issue -issuer_name=web pki-root/issuer/default pki common_name="Web CA" ttl=8760h
    """
    return _create(call, mount_position=1)


@command("pki reissue [options] PARENT TEMPLATE CHILD-MOUNT [K=V...]", *_NEW_ISSUER, arguments=(3, ANY_NUMBER))
def reissue(call: Call) -> int:
    """Create an intermediate like an existing one.

    Names, constraints, lifetime and key type come from the issuer TEMPLATE; K=V pairs override them. With
    -type=existing, the new issuer has the template's key, which must be in CHILD-MOUNT.

        $ conclave pki reissue -issuer_name=web-2 pki-root/issuer/default pki/issuer/web pki
    """
    return _create(call, mount_position=2, template_path=call.path_argument(1))


def _create(call: Call, *, mount_position: int, template_path: str | None = None) -> int:
    """Run `issue`, or with a template `reissue`. The argument at `mount_position` is CHILD-MOUNT; K=V pairs follow it."""
    key_source = call.flags.text("type")
    name = call.flags.text("issuer_name")
    if key_source not in ("internal", "existing", "kms"):
        raise UsageError("-type must be internal, existing or kms")
    fields = parse_data(call.arguments[mount_position + 1 :], call.stdin, call.warn)
    with _failing_with_code_1():
        parent = issuers.read(call.client, _issuer_path(call.path_argument()))
        if template_path is not None:
            model = issuers.read(call.client, _issuer_path(template_path))
            fields = template.fields_like(model, fields, keeps_key=key_source == "existing")
            if key_source == "existing" and not fields.get("key_ref"):
                raise UsageError(f"{template_path} shows no key; name one with key_ref=KEY")
        child_mount = call.path_argument(mount_position)
        path = issuers.create(call.client, parent, child_mount, fields, key=key_source, name=name)
        with doing(f"The issuer {path} exists, but cannot be read"):
            return show_written(call, call.client.read(path), f"Success! Created the issuer: {path}")


def _issuer_path(path: str) -> str:
    if "/issuer/" not in path:
        raise UsageError(f"{path!r} is not the path of an issuer, such as pki/issuer/default")
    return path


@command(
    "pki list-intermediates [options] PARENT [CHILD...]",
    FORMAT,
    *_CRITERIA.values(),
    Flag("use_names", "Show the names of issuers instead of their ids.", Kind.BOOLEAN),
    arguments=(1, ANY_NUMBER),
)
def list_intermediates(call: Call) -> int:
    """Show which issuers a parent has signed.

    A CHILD is an issuer or a mount. Without one, all pki mounts are searched.

        $ conclave pki list-intermediates -use_names pki-root/issuer/default
    """
    required = [result for result, flag in _CRITERIA.items() if call.flags.boolean(flag.name)]
    use_names = call.flags.boolean("use_names")
    matches = {}
    with _failing_with_code_1():
        parent = issuers.read(call.client, call.path_argument())
        for path in issuers.find(call.client, call.arguments[1:], use_names=use_names):
            results = issuers.relation(parent, issuers.read(call.client, path))
            matches[path] = all(results[name] for name in required)
    return _show_results(call, matches, ("intermediate", "match?"))


@command("pki verify-sign [options] PARENT CHILD", FORMAT, arguments=(2, 2))
def verify_sign(call: Call) -> int:
    """Check whether one issuer has signed another.

    signature_match: the parent has signed the child. subject_match and key_id_match: the child names the parent's subject
    and key. path_match: the child's ca_chain contains the parent. trust_match: a valid chain leads to the parent.

        $ conclave pki verify-sign pki-root/issuer/default pki/issuer/web
    """
    parent = call.path_argument(0)
    child = call.path_argument(1)
    with _failing_with_code_1():
        results = issuers.relation(issuers.read(call.client, parent), issuers.read(call.client, child))
    return _show_results(call, results, ("field", "value"), f"issuer:{parent}\nissued:{child}\n\n")


def _show_results(call: Call, results: dict[str, bool], columns: tuple[str, str], title: str = "") -> int:
    if not show_document(call, results):
        call.out(title + table(columns, [[name, cell(results[name])] for name in sorted(results)]) + "\n\n")
    return EXIT_OK


@contextmanager
def _failing_with_code_1() -> Iterator[None]:
    """Let an error of the server exit with 1, as Vault's pki commands do, instead of the usual 2.

    For health-check, the exit code 2 means an informational finding.
    """
    try:
        yield
    except ServerError as error:
        raise CommandError(str(error)) from error
