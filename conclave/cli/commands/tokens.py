"""Tokens: create, look up, renew, revoke, capabilities."""

from contextlib import nullcontext
from functools import partial
from typing import Any, Final

from conclave.cli.command import FORMAT, OUTPUT_FLAGS, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.hints.absence import missing_leases, missing_token, noting_absence
from conclave.cli.output import change, show_document, show_secret
from conclave.client.errors import EXIT_LOCAL, EXIT_OK, ServerError, UsageError
from conclave.client.responses import Secret
from conclave.formats.durations import NANOSECONDS, format_duration_ns

_FIELD_BY_DURATION_FLAG: Final = {"ttl": "ttl", "period": "period", "explicit-max-ttl": "explicit_max_ttl"}
_CAPPED: Final = "Token renewal completed with capped duration, failing the command because of --fail-if-not-fulfilled"


@command(
    "token create [options]",
    *OUTPUT_FLAGS,
    Flag("display-name", "A name for audit logs."),
    Flag("entity-alias", "The alias to bind the token to; needs -role."),
    Flag("explicit-max-ttl", "The maximum lifetime, regardless of renewals.", Kind.DURATION),
    Flag("id", "The token itself; by default, the server generates it."),
    Flag("metadata", "A metadata entry, as name=value. Can be repeated.", Kind.PAIRS),
    Flag("no-default-policy", 'Leave out the policy "default".', Kind.BOOLEAN),
    Flag("orphan", "Create it without a parent.", Kind.BOOLEAN),
    Flag("period", "Make it periodic: every renewal restores this lifetime.", Kind.DURATION),
    Flag("policy", "A policy of the token. Can be repeated.", Kind.STRINGS),
    Flag("renewable", "Whether it can be renewed; -renewable=false forbids it.", Kind.BOOLEAN, default=True),
    Flag("role", "Create it with this role."),
    Flag("ttl", "Its lifetime.", Kind.DURATION),
    Flag("type", "service or batch.", default="service"),
    Flag("use-limit", "Number of times it can be used.", Kind.INTEGER),
)
def create(call: Call) -> int:
    """Create a token, as a child of the client's own.

    $ conclave token create -policy=app -ttl=1h
    """
    flags = call.flags
    body: dict[str, Any] = {
        "policies": flags.strings("policy"),
        "meta": flags.pairs("metadata"),
        "display_name": flags.text("display-name"),
        "num_uses": flags.integer("use-limit"),
        "id": flags.text("id"),
        "entity_alias": flags.text("entity-alias"),
        "no_parent": flags.boolean("orphan"),
        "no_default_policy": flags.boolean("no-default-policy"),
        "renewable": flags.boolean("renewable"),
        "type": flags.text("type"),
    }
    for flag, field in _FIELD_BY_DURATION_FLAG.items():
        body[field] = _duration_text(flags.integer(flag))
    role = flags.text("role").strip("/")
    with doing("Error creating token"):
        path = f"auth/token/create/{role}" if role else "auth/token/create"
        # Empty fields are left out. But `renewable` is true by default, so its false must be sent.
        sent = {name: value for name, value in body.items() if value or name == "renewable"}
        secret = call.client.write(path, sent, method="POST")
    return show_secret(call, _found(secret))


def _duration_text(nanoseconds: int) -> str:
    return format_duration_ns(nanoseconds) if nanoseconds else ""


def _found(secret: Secret | None) -> Secret:
    if secret is None:
        raise ServerError("the server returned no token")
    return secret


@command(
    "token lookup [options] [TOKEN | ACCESSOR]",
    *OUTPUT_FLAGS,
    Flag("accessor", "The argument is an accessor.", Kind.BOOLEAN),
    arguments=(0, 1),
)
def lookup(call: Call) -> int:
    """Print the details of a token; by default, the client's own.

    $ conclave token lookup
    """
    token = call.argument(0).strip()
    is_accessor = call.flags.boolean("accessor")
    if is_accessor and not token:
        raise UsageError("Not enough arguments with -accessor (expected 1, got 0)")
    with doing("Error looking up token"):
        if is_accessor:
            secret = call.client.write("auth/token/lookup-accessor", {"accessor": token}, method="POST")
        elif token:
            secret = call.client.write("auth/token/lookup", {"token": token}, method="POST")
        else:
            secret = call.client.read("auth/token/lookup-self")
    return show_secret(call, _found(secret))


@command(
    "token renew [options] [TOKEN | ACCESSOR]",
    FORMAT,
    Flag("accessor", "The argument is an accessor.", Kind.BOOLEAN),
    Flag("fail-if-not-fulfilled", "Exit with 1 if the token gets less than the requested lifetime.", Kind.BOOLEAN),
    Flag("increment", "The requested lifetime.", Kind.DURATION, aliases=("i",)),
    arguments=(0, 1),
)
def renew(call: Call) -> int:
    """Renew a token; by default, the client's own.

    $ conclave token renew -increment=30m
    """
    token = call.argument(0).strip()
    increment = _duration_text(call.flags.integer("increment"))
    body = {"increment": increment} if increment else {}
    if call.flags.boolean("accessor") and not token:
        raise UsageError("Not enough arguments with -accessor (expected 1, got 0)")
    with doing("Error renewing token"):
        if call.flags.boolean("accessor"):
            secret = call.client.write("auth/token/renew-accessor", {"accessor": token, **body})
        elif token:
            secret = call.client.write("auth/token/renew", {"token": token, **body})
        else:
            secret = call.client.write("auth/token/renew-self", body)
    if call.flags.boolean("fail-if-not-fulfilled") and _is_capped(_found(secret), call.flags.integer("increment")):
        call.out(_CAPPED)
        return EXIT_LOCAL
    return show_secret(call, _found(secret))


def _is_capped(secret: Secret, increment_ns: int) -> bool:
    return bool((secret.auth or {}).get("lease_duration", 0) < increment_ns // NANOSECONDS)


@command(
    "token revoke [options] [TOKEN | ACCESSOR]",
    Flag("accessor", "The argument is an accessor.", Kind.BOOLEAN),
    Flag("mode", '"orphan" keeps its children; "path" revokes all tokens created at a path.'),
    Flag("self", "Revoke the client's own token.", Kind.BOOLEAN),
    arguments=(0, 1),
)
def revoke(call: Call) -> int:
    """Revoke a token and its children.

    $ conclave token revoke hvs.CAES...
    """
    token = call.argument(0).strip()
    mode = call.flags.text("mode")
    is_accessor = call.flags.boolean("accessor")
    is_self = call.flags.boolean("self")
    if is_self and (token or is_accessor or mode):
        raise UsageError("-self cannot be combined with an argument, -accessor or -mode")
    if not is_self and not token:
        raise UsageError("Not enough arguments (expected 1 without -self, got 0)")
    path, body = _revocation(token, mode, is_accessor=is_accessor, is_self=is_self)
    # A revocation also succeeds if the token or the path does not exist. So the command looks it up, and warns of that.
    find_missing = partial(missing_leases if mode == "path" else missing_token, token)
    # With -self, no name can be misspelt. The server itself warns of an unknown accessor.
    needs_lookup = not is_self and not is_accessor
    warning_if_missing = noting_absence(call, find_missing) if needs_lookup else nullcontext()
    with doing("Error revoking token"), warning_if_missing:
        change(call, "PUT", path, body)
    call.out("Success! Revoked token (if it existed)")
    return EXIT_OK


def _revocation(token: str, mode: str, *, is_accessor: bool, is_self: bool) -> tuple[str, dict[str, str] | None]:
    """The path and the body of the revocation request."""
    if is_self:
        return "auth/token/revoke-self", None
    if mode == "path" and not is_accessor:
        return f"sys/leases/revoke-prefix/{token.strip('/')}", None
    if mode == "orphan" and not is_accessor:
        return "auth/token/revoke-orphan", {"token": token}
    if mode:
        raise UsageError(f'the mode "{mode}" is neither "orphan" nor "path", or does not go with -accessor')
    if is_accessor:
        return "auth/token/revoke-accessor", {"accessor": token}
    return "auth/token/revoke", {"token": token}


@command(
    "token capabilities [options] [TOKEN | ACCESSOR] PATH",
    FORMAT,
    Flag("accessor", "The first argument is an accessor.", Kind.BOOLEAN),
    arguments=(1, 2),
)
def capabilities(call: Call) -> int:
    """Print the capabilities of a token at a path; by default, of the client's own.

    $ conclave token capabilities secret/data/app
    """
    path = call.arguments[-1].strip()
    if call.flags.boolean("accessor") and len(call.arguments) == 1:
        raise UsageError("Not enough arguments with -accessor (expected 2, got 1)")
    with doing("Error listing capabilities"):
        if call.flags.boolean("accessor"):
            response = call.client.fetch(
                "POST", "sys/capabilities-accessor", {"accessor": call.argument(0).strip(), "path": path}
            )
        elif len(call.arguments) == 1:
            response = call.client.fetch("POST", "sys/capabilities-self", {"path": path})
        else:
            response = call.client.fetch("POST", "sys/capabilities", {"token": call.argument(0).strip(), "path": path})
    data = response.get("data") or response
    granted = sorted(map(str, data.get("capabilities") or data.get(path) or []))
    if not show_document(call, granted):
        call.out(", ".join(granted))
    return EXIT_OK
