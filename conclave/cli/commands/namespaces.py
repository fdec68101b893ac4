"""Namespaces: create, look up, list, change, lock, seal and delete them."""

from typing import Any, Final

from conclave.cli.command import FORMAT, OUTPUT_FLAGS, YES, Call, command, doing
from conclave.cli.commands.operator import PGP_KEYS
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document, show_names, show_rows, show_warnings, show_written
from conclave.cli.public_keys import public_keys
from conclave.cli.reading import document
from conclave.cli.table import table
from conclave.client.errors import EXIT_OK, ServerError, UsageError
from conclave.client.responses import Secret
from conclave.formats.documents.json_text import cell
from conclave.formats.text import clean_value

_METADATA: Final = Flag("custom-metadata", "A custom metadata entry, as name=value. Can be repeated.", Kind.PAIRS)
_REMOVE: Final = Flag("remove-custom-metadata", "A custom metadata entry to remove. Can be repeated.", Kind.STRINGS)

_DETAILED: Final = Flag("detailed", "Show the details of each.", Kind.BOOLEAN)
_SHARES_DEFAULT: Final = 5
_THRESHOLD_DEFAULT: Final = 3


@command(
    "namespace create [options] PATH",
    *OUTPUT_FLAGS,
    _METADATA,
    Flag("key-shares", "Give the namespace its own key, in this many shares.", Kind.INTEGER),
    Flag("key-threshold", "The number of shares that unseal it.", Kind.INTEGER),
    Flag("seal", "File with a seal block, instead of -key-shares and -key-threshold."),
    PGP_KEYS,
    arguments=(1, 1),
)
def create(call: Call) -> int:
    """Create a namespace below the one of the request.

    With -key-shares, it has its own seal and starts sealed, and the shares are printed once.

        $ conclave namespace create team-a/
    """
    optional = {"seal": _seal_block(call), "pgp_keys": public_keys(call.flags.text("pgp-keys"))}
    body: dict[str, Any] = {"custom_metadata": call.flags.pairs("custom-metadata")}
    body |= {name: value for name, value in optional.items() if value}
    with doing("Error creating namespace"):
        secret = call.client.write(f"sys/namespaces/{call.path_argument()}", body, method="POST")
    data = _data(secret)
    if "key_shares" in data and _wants_whole_table(call):
        # `data` is the response's own dict, so `_show` does not print these two fields again.
        shares = data.pop("key_shares")
        threshold = data.pop("key_threshold")
        for number, share in enumerate(shares, 1):
            call.out(f"Unseal Key {number}: {share}")
        call.out(f"\nNamespace initialized with {len(shares)} key shares and a key threshold of {threshold}.")
        call.out("It is sealed. Give the shares to different people; they are not shown again.\n")
    return _show(call, secret)


def _seal_block(call: Call) -> str:
    """Return the text of the `seal` block that the flags ask for; "" for a namespace without its own seal."""
    shares = call.flags.integer("key-shares")
    threshold = call.flags.integer("key-threshold")
    if call.flags.text("seal"):
        if shares or threshold:
            raise UsageError("-seal cannot be combined with -key-shares or -key-threshold")
        return document(call.flags.text("seal"), call.stdin)
    if not (shares or threshold):
        return ""
    shares = shares or _SHARES_DEFAULT
    threshold = threshold or _THRESHOLD_DEFAULT
    return f'seal "shamir" {{\n    shares = {shares}\n    threshold = {threshold}\n}}'


@command("namespace patch [options] PATH", *OUTPUT_FLAGS, _METADATA, _REMOVE, arguments=(1, 1))
def patch(call: Call) -> int:
    """Change the metadata of a namespace.

    $ conclave namespace patch -custom-metadata=owner=ops team-a/
    """
    path = call.path_argument()
    metadata: dict[str, Any] = {
        **call.flags.pairs("custom-metadata"),
        **dict.fromkeys(call.flags.strings("remove-custom-metadata"), None),  # In a patch, null removes an entry.
    }
    with doing("Error patching namespace"):
        secret = call.client.patch(f"sys/namespaces/{path}", {"custom_metadata": metadata})
    return _show(call, secret)


@command("namespace lookup [options] PATH", FORMAT, arguments=(1, 1))
def lookup(call: Call) -> int:
    """Print the details of a namespace."""
    path = call.path_argument()
    with doing("Error looking up namespace"):
        secret = call.client.read(f"sys/namespaces/{path}")
    if secret is None:
        raise ServerError("Namespace not found")
    return _show(call, secret)


@command("namespace list [options]", FORMAT, _DETAILED)
def list_namespaces(call: Call) -> int:
    """List the direct child namespaces of the request's namespace."""
    return _list(call, "list")


@command("namespace scan [options]", FORMAT, _DETAILED)
def scan(call: Call) -> int:
    """List the namespaces at all levels below the request's namespace."""
    return _list(call, "scan")


def _list(call: Call, verb: str) -> int:
    with doing("Error listing namespaces"):
        secret = call.client.list_names("sys/namespaces", verb=verb)
    if secret is None and call.format == "table":
        raise ServerError("No namespaces found")
    data = _data(secret)
    infos = data.get("key_info") or {}
    if not (call.flags.boolean("detailed") and infos):
        return show_names(call, secret, "sys/namespaces")
    if not show_document(call, infos):
        fields = sorted({field for info in infos.values() for field in info})
        rows = [[name, *(cell(infos.get(name, {}).get(field)) for field in fields)] for name in data["keys"]]
        call.out(table(["Keys", *fields], rows))
    return EXIT_OK


@command("namespace delete [options] PATH", YES, arguments=(1, 1))
def delete(call: Call) -> int:
    """Delete a namespace with all its content. At a terminal, it asks first.

    $ conclave namespace delete team-a/
    """
    return _delete(call, suffix="")


@command(
    "namespace delete-sealed [options] PATH",
    Flag("force", "Also delete the namespaces below it.", Kind.BOOLEAN),
    YES,
    arguments=(1, 1),
)
def delete_sealed(call: Call) -> int:
    """Delete a sealed namespace without its key. Its dynamic secrets are not revoked."""
    query = {"force": "true"} if call.flags.boolean("force") else None
    return _delete(call, suffix="/delete-sealed", query=query)


def _delete(call: Call, suffix: str, query: dict[str, str] | None = None) -> int:
    path = call.path_argument()
    call.confirm_at_terminal(f"Deleting the namespace {path}/ deletes all its secrets, policies and identities.")
    with doing("Error deleting namespace"):
        secret = call.client.delete(f"sys/namespaces/{path}{suffix}", query)
    if secret is not None and _data(secret):
        show_warnings(call, secret.warnings)
        call.out(f"Success! Namespace deletion scheduled: {path}/")
    else:
        call.warn("Requested namespace does not exist")
    return EXIT_OK


@command("namespace lock [options] [PATH]", *OUTPUT_FLAGS, arguments=(0, 1))
def lock(call: Call) -> int:
    """Reject all requests to a namespace and those below it; without PATH, the request's namespace."""
    with doing("Error locking namespace"):
        secret = call.client.write(f"sys/namespaces/api-lock/lock/{call.path_argument()}".rstrip("/"))
    if not _wants_whole_table(call) or not _data(secret):
        return _show(call, secret)
    call.out(f"Unlock Key: {_data(secret)['unlock_key']}\n")
    call.out("Namespace is now locked. Keep this key: without it, unlocking needs sudo in a namespace above.")
    return EXIT_OK


@command("namespace unlock [options] [PATH]", FORMAT, arguments=(0, 1))
def unlock(call: Call) -> int:
    """Unlock a namespace; without PATH, the request's namespace.

    $ conclave namespace unlock -unlock-key=KEY team-a/
    """
    body = {"unlock_key": call.flags.text("unlock-key")}
    with doing("Error unlocking namespace"):
        secret = call.client.write(f"sys/namespaces/api-lock/unlock/{call.path_argument()}".rstrip("/"), body)
    if secret is not None:
        for warning in secret.warnings or ():
            call.warn(warning)
    return show_written(call, None, "Success! Namespace unlocked.")


@command("namespace seal [options] PATH", arguments=(1, 1))
def seal(call: Call) -> int:
    """Seal a namespace with its own key: all nodes discard that key."""
    with doing("Error sealing namespace"):
        call.client.write(f"sys/namespaces/{call.path_argument()}/seal")
    call.out(f'Success! Namespace "{call.path_argument()}" is sealed.')
    return EXIT_OK


@command(
    "namespace unseal [options] PATH [KEY]",
    FORMAT,
    Flag("reset", "Discard the entered shares.", Kind.BOOLEAN),
    arguments=(1, 2),
)
def unseal(call: Call) -> int:
    """Enter one share of a namespace's unseal key.

    Without KEY, the share is prompted for, without echo; "-" reads it from stdin.
    """
    body: dict[str, Any] = {"reset": True}
    if not call.flags.boolean("reset"):
        key = document("-", call.stdin) if call.argument(1) == "-" else call.argument(1)
        body = {"key": clean_value(key) or call.prompt_hidden("Unseal Key (will be hidden): ")}
    with doing("Error unsealing namespace"):
        secret = call.client.write(f"sys/namespaces/{call.path_argument()}/unseal", body)
    return _show_status(call, secret)


@command("namespace seal-status [options] PATH", *OUTPUT_FLAGS, arguments=(1, 1))
def seal_status(call: Call) -> int:
    """Print whether a namespace with its own key is sealed."""
    with doing("Error reading seal status"):
        secret = call.client.read(f"sys/namespaces/{call.path_argument()}/seal-status")
    return _show_status(call, secret)


def _wants_whole_table(call: Call) -> bool:
    """Tell whether the output is for people: the format is a table, and no single field is selected."""
    return call.format == "table" and not call.flags.text("field")


def _data(secret: Secret | None) -> dict[str, Any]:
    """Return the data of a response, which the client calls a `Secret`; empty if there is none."""
    return secret.data if secret is not None and isinstance(secret.data, dict) else {}


def _show(call: Call, secret: Secret | None) -> int:
    """Print a response; unlike other commands, JSON and YAML have only its data."""
    if _data(secret) and not call.flags.text("field") and show_document(call, _data(secret)):
        return EXIT_OK
    return show_written(call, secret, "Success!")


def _show_status(call: Call, secret: Secret | None) -> int:
    status = _data(secret)
    if not _wants_whole_table(call) or not status:
        return _show(call, secret)
    titles = {
        "Seal Type": "type",
        "Initialized": "initialized",
        "Sealed": "sealed",
        "Total Shares": "n",
        "Threshold": "t",
    }
    rows = [[title, cell(status[name])] for title, name in titles.items()]
    if status["sealed"]:
        rows += [["Unseal Progress", f"{status['progress']}/{status['t']}"], ["Unseal Nonce", status["nonce"] or "n/a"]]
    return show_rows(call, rows)
