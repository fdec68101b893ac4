"""Output of responses: as a table, JSON or YAML, or a single field.

As in Vault's client, a `Secret` is any response of the API. A *document* is output in JSON or YAML.

The server's warnings go to stderr, unless a document contains them. A single field is printed without a newline if
stdout is not a terminal, so that it can be piped.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from conclave.cli import table
from conclave.cli.command import Call, Command
from conclave.client.errors import EXIT_OK, EXIT_SERVER, CommandError, Held, ServerError, UsageError
from conclave.client.responses import Secret, secret_of
from conclave.client.spelling import did_you_mean
from conclave.formats.documents.json_text import Fields, cell, compact_json, pretty_json, quoted_list, scalar
from conclave.formats.durations import format_short
from conclave.formats.text import shortened
lazy from conclave.formats.documents.yaml_text import yaml_document

# These two map a name for -field to its key in a response's `auth` or `wrap_info`.
_TOKEN_FIELDS: Final = {
    "token": "client_token",
    "token_accessor": "accessor",
    "token_duration": "lease_duration",
    "token_renewable": "renewable",
    "token_policies": "token_policies",
    "identity_policies": "identity_policies",
    "policies": "policies",
}
_WRAPPING_FIELDS: Final = {
    "wrapping_token": "token",
    "wrapping_accessor": "accessor",
    "wrapping_token_ttl": "ttl",
    "wrapping_token_creation_time": "creation_time",
    "wrapping_token_creation_path": "creation_path",
    "wrapped_accessor": "wrapped_accessor",
}
_READS: Final = ("read", "list", "scan", "kv get", "kv list", "kv scan", "kv metadata get")
"""As in OpenBao, these commands succeed even if their request waits for an approval. Scripts then unwrap its token."""


def show_document(call: Call, value: Any) -> bool:
    """Print a value as JSON or YAML if that format is selected; return False for a table.

    Raises:
        UsageError: the format is "raw" or "pretty", which only some commands support.
    """
    if call.format == "json":
        call.out(pretty_json(value))
    elif call.format == "yaml":
        call.out(yaml_document(value))
    elif call.format == "raw":
        raise UsageError("This command does not support the -format=raw option.")
    elif call.format == "pretty":
        raise UsageError("Could not parse output: cannot use the pretty formatter for this type")
    return call.format != "table"


def show_secret(call: Call, secret: Secret) -> int:
    """Print a response in the selected format."""
    field = call.flags.text("field")
    if field:
        show_warnings(call, secret.warnings)
        names = (name.rstrip(":") for name, _ in secret_rows(secret))
        return show_field(call, field_of(secret, field), missing=f'Field "{field}" not present in secret', names=names)
    if show_document(call, secret.document()):
        return EXIT_OK
    rows = secret_rows(secret)
    if rows:
        call.out(table.key_value_table(rows))
    show_warnings(call, secret.warnings)
    return EXIT_OK


def show_field(call: Call, value: Any, *, missing: str, names: Iterable[str] = ()) -> int:
    """Print a single value.

    Raises:
        CommandError: the value is None. The message is `missing`; its advice names the existing fields, `names`, or the
            one that is nearest to -field.
    """
    if value is None:
        known = sorted(names) if call.wants_advice else []
        others = f"\nIts fields: {shortened(', '.join(known), 400)}" if known else ""
        raise CommandError(missing + (did_you_mean(call.flags.text("field"), known) or others))
    if call.format == "json":
        call.out(pretty_json(value), end="")
    elif call.format == "yaml":
        call.out(yaml_document(value))
    else:
        text = value if isinstance(value, str) else cell(value)
        call.out(text, end="\n" if call.stdout.isatty() else "")
    return EXIT_OK


def field_of(secret: Secret, name: str) -> Any:
    """Return a field by its name in tables; None if it does not exist."""
    if secret.auth is not None and name in _TOKEN_FIELDS:
        return secret.auth.get(_TOKEN_FIELDS[name])
    if secret.wrap_info is not None and name in _WRAPPING_FIELDS:
        return secret.wrap_info.get(_WRAPPING_FIELDS[name])
    if name in ("lease_id", "lease_duration", "lease_renewable", "refresh_interval") and secret.lease_duration:
        if name == "lease_id":
            return secret.lease_id
        if name == "lease_renewable":
            return secret.renewable
        return secret.lease_duration
    if isinstance(secret.data, dict):
        return secret.data.get(name)
    return secret.data if name == "data" else None


def secret_rows(secret: Secret) -> list[list[str]]:
    """Return the rows of a response: its lease, its token, its wrapping token, its data."""
    rows = _lease_rows(secret)
    if secret.auth is not None:
        rows += auth_rows(secret.auth)
    if secret.wrap_info is not None:
        rows += wrapping_rows(secret.wrap_info)
    if isinstance(secret.data, dict):
        rows += table.rows_of(secret.data)
    return rows


def _lease_rows(secret: Secret) -> list[list[str]]:
    if secret.lease_duration <= 0:
        return []
    length = format_short(int(secret.lease_duration))
    if not secret.lease_id:
        return [["refresh_interval", length]]
    renewable = scalar(secret.renewable, none="")
    return [["lease_id", secret.lease_id], ["lease_duration", length], ["lease_renewable", renewable]]


def auth_rows(auth: Mapping[str, Any]) -> list[list[str]]:
    """Return the rows of a new token."""
    seconds = auth.get("lease_duration") or 0
    rows = [
        ["token", auth.get("client_token") or ""],
        ["token_accessor", auth.get("accessor") or ""],
        ["token_duration", format_short(int(seconds)) if seconds else "∞"],
        ["token_renewable", scalar(bool(auth.get("renewable")), none="")],
        ["token_policies", quoted_list(auth.get("token_policies"))],
        ["identity_policies", quoted_list(auth.get("identity_policies"))],
        ["policies", quoted_list(auth.get("policies"))],
    ]
    metadata = auth.get("metadata") or {}
    rows += [[f"token_meta_{name}", cell(metadata[name])] for name in sorted(metadata)]
    return rows


def wrapping_rows(wrapping: Mapping[str, Any]) -> list[list[str]]:
    rows = [
        ["wrapping_token:", wrapping.get("token") or ""],
        ["wrapping_accessor:", wrapping.get("accessor") or ""],
        ["wrapping_token_ttl:", format_short(int(wrapping.get("ttl") or 0))],
        ["wrapping_token_creation_time:", _go_time(str(wrapping.get("creation_time") or ""))],
        ["wrapping_token_creation_path:", wrapping.get("creation_path") or ""],
    ]
    if accessor := wrapping.get("wrapped_accessor"):
        rows.append(["wrapped_accessor:", accessor])
    return rows


def _go_time(stamp: str) -> str:
    """2026-11-24T00:13:02.4Z as Go prints a time: 2026-11-24 00:13:02.4 +0000 UTC."""
    return stamp.replace("T", " ").removesuffix("Z") + " +0000 UTC" if stamp.endswith("Z") else stamp


def show_warnings(call: Call, warnings: Sequence[str] | None) -> None:
    """Print the server's warnings to stderr."""
    if warnings:
        strings = "\n".join(table.wrapped("* " + text, "  ") for text in warnings)
        call.warn(f"WARNING! The following warnings were returned from Conclave:\n\n{strings}\n")


def show_names(call: Call, secret: Secret | None, path: str) -> int:
    """Print the names of a listing: as an array, or one per line.

    Raises:
        ServerError: there are none.
    """
    names = secret.data.get("keys") if secret is not None and isinstance(secret.data, dict) else None
    if secret is not None and secret.wrap_info is not None:
        return show_secret(call, secret)
    if not names:
        # For an empty listing, a table shows the server's warnings, or else fails with a message. A document is `{}`, and
        # the command fails without a message.
        if call.format == "table" and secret is not None and secret.warnings:
            return show_secret(call, secret)
        if call.format == "table":
            raise ServerError(f"No value found at {path}")
        show_document(call, {})
        return EXIT_SERVER
    assert secret is not None, "an empty response has no names"
    info = secret.data.get("key_info") if call.flags.boolean("detailed") else None
    if not show_document(call, secret.document() if info else names):
        if isinstance(info, dict):
            call.out(_details(names, info))
        else:
            call.out("\n".join(["Keys", "----", *map(str, names)]))
        show_warnings(call, secret.warnings)
    return EXIT_OK


def _details(names: Sequence[Any], info: Mapping[str, Any]) -> str:
    """Format each name with its details, one column per field."""
    details = [_detail_of(name, info) for name in names]
    columns = sorted({field for detail in details for field in detail})
    rows = []
    for name, detail in zip(names, details, strict=True):
        cells = [cell(detail[field]) if field in detail else "" for field in columns]
        rows.append([str(name), *cells])
    return table.table(["Keys", *columns], rows)


def _detail_of(name: Any, info: Mapping[str, Any]) -> dict[str, Any]:
    detail = info.get(str(name))
    return detail if isinstance(detail, dict) else {}


def show_rows(call: Call, rows: Sequence[Sequence[str]]) -> int:
    """Print rows of two cells as a table."""
    call.out(table.key_value_table(rows))
    return EXIT_OK


def show_written(call: Call, secret: Secret | None, done: str) -> int:
    """Print the response to a write; if it is empty, tables show the message `done`."""
    if secret is not None:
        if _has_content(secret):
            return show_secret(call, secret)
        show_warnings(call, secret.warnings)
    if not call.flags.text("field") and call.format == "table":
        call.out(done)
    return EXIT_OK


def _has_content(secret: Secret) -> bool:
    """Tell whether a response has more than warnings. Empty data counts."""
    return secret.data is not None or bool(secret.auth or secret.wrap_info or secret.lease_id)


def show_held(call: Call, declared: Command, held: Held) -> int:
    """Print the wrapping token of a request that waits for an approval, in place of the command's result.

    The request has not run. So a command that would change something fails, unless it has asked for a wrapping token.
    """
    call.warn(f"{held}\nThen `conclave unwrap WRAPPING_TOKEN` runs it. With -wait-for-approval, a command waits.")
    if call.flags.text("format").lower() in ("raw", "pretty", *declared.own_formats):
        call.out(compact_json(held.response))
    else:
        show_secret(call, secret_of(held.response)._replace(warnings=None))
    wants_token = call.flags.text("field").startswith("wrapping_") or call.flags.is_typed("wrap-ttl")
    return EXIT_OK if wants_token or declared.usage.startswith(_READS) else EXIT_SERVER


def change(call: Call, method: str, path: str, body: Any = None) -> None:
    """Send a change whose response contains only warnings, and show these."""
    show_warnings(call, call.client.request(method, path, body=body).json().get("warnings"))


def record(**values: Any) -> Fields:
    """Return an object whose keys keep this order, in every format that has one."""
    return Fields(values)
