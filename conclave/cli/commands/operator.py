"""Operation of a node: initialisation, sealing and unsealing, encryption keys, members."""

import time
from typing import Any, Final
lazy from datetime import datetime

from conclave.cli.command import FORMAT, YES, Call, command, doing
from conclave.cli.commands.status import show_seal_status
from conclave.cli.flags import Flag, Kind
from conclave.cli.keys import batch_keys
from conclave.cli.output import record, show_document, show_warnings
from conclave.cli.public_keys import public_key, public_keys
from conclave.cli.reading import document
from conclave.cli.table import columns, table
from conclave.client.errors import EXIT_OK, EXIT_SERVER, ServerError, UsageError
from conclave.formats.documents.json_text import cell, scalar
from conclave.formats.durations import NANOSECONDS, format_short
from conclave.formats.text import clean_value
lazy from conclave.cli.keys.full_rotation import rotate_all
lazy from conclave.formats.redaction import shown_address
lazy from conclave.formats.timestamps import parse_rfc3339

SHARES: Final = Flag("key-shares", "Number of shares of the unseal key.", Kind.INTEGER, 5, aliases=("n",))
THRESHOLD: Final = Flag("key-threshold", "Number of shares required to unseal.", Kind.INTEGER, 3, aliases=("t",))
PGP_KEYS: Final = Flag(
    "pgp-keys",
    "Comma-separated files with one PGP public key per share: binary, Base64 or armored.",
)
# The flag for each numeric field of `sys/init`.
_KEY_NUMBERS: Final = {"secret_shares": "key-shares", "secret_threshold": "key-threshold"}
_RECOVERY_NUMBERS: Final = {"recovery_shares": "recovery-shares", "recovery_threshold": "recovery-threshold"}


@command(
    "operator init [options]",
    FORMAT,
    SHARES,
    THRESHOLD,
    PGP_KEYS,
    Flag("root-token-pgp-key", "File with a PGP public key that encrypts the root token."),
    Flag("recovery-shares", "Number of shares of the recovery key, for auto-unseal.", Kind.INTEGER, 5),
    Flag("recovery-threshold", "Number of required recovery shares.", Kind.INTEGER, 3),
    Flag("recovery-pgp-keys", "Like -pgp-keys, for recovery shares."),
    Flag("stored-shares", "Accepted for compatibility, with a warning: shares are never stored.", Kind.INTEGER),
    Flag("status", "Only check whether the server is initialised. Exit codes: 0 yes, 2 no, 1 unknown.", Kind.BOOLEAN),
)
def init(call: Call) -> int:
    """Initialise a new cluster.

    Creates the keys and the first root token, and shows them once. The holders of enough key shares can unseal the nodes; the
    server stores none of the shares. With an automatic seal, the shares are recovery keys.

        $ conclave operator init -key-shares=5 -key-threshold=3
        $ conclave operator init -recovery-shares=5 -recovery-threshold=3
    """
    if call.flags.boolean("status"):
        return _init_status(call)
    flags = call.flags
    if flags.is_given("stored-shares"):
        call.warn("-stored-shares has no effect: key shares are never stored")
    body: dict[str, Any] = {
        "pgp_keys": public_keys(flags.text("pgp-keys")),
        "recovery_pgp_keys": public_keys(flags.text("recovery-pgp-keys")),
        "root_token_pgp_key": public_key(flags.text("root-token-pgp-key")),
    }
    with doing("Error initializing"):
        if _seal_is_automatic(call):
            body |= {name: flags.integer(flag) for name, flag in _RECOVERY_NUMBERS.items()}
            # With an automatic seal, the server rejects -key-shares and -key-threshold. They are sent anyway if they are
            # given: otherwise the operator would silently get another number of shares than expected.
            body |= {name: flags.integer(flag) for name, flag in _KEY_NUMBERS.items() if flags.is_given(flag)}
        else:
            body |= {name: flags.integer(flag) for name, flag in _KEY_NUMBERS.items()}
        response = call.client.fetch("PUT", "sys/init", {name: value for name, value in body.items() if value})
    return _show_init(call, response, body)


def _init_status(call: Call) -> int:
    with doing("Error checking init status"):
        is_initialized = bool(call.client.fetch("GET", "sys/init").get("initialized"))
    if not show_document(call, {"Initialized": is_initialized}):
        call.out(f"Vault is {'' if is_initialized else 'not '}initialized")
    return EXIT_OK if is_initialized else EXIT_SERVER


def _seal_is_automatic(call: Call) -> bool:
    # With `show`, the client prints its first request, as a curl command or a policy, instead of sending it. That request
    # must be the one to `sys/init`.
    if call.client.settings.show:
        return False
    return bool(call.client.fetch("GET", "sys/seal-status").get("recovery_seal"))


def _show_init(call: Call, response: dict[str, Any], sent: dict[str, Any]) -> int:
    shown = record(
        unseal_keys_b64=response.get("keys_base64") or [],
        unseal_keys_hex=response.get("keys") or [],
        unseal_shares=sent.get("secret_shares", 1),
        unseal_threshold=sent.get("secret_threshold", 1),
        recovery_keys_b64=response.get("recovery_keys_base64"),
        recovery_keys_hex=response.get("recovery_keys"),
        recovery_keys_shares=sent.get("recovery_shares", 0),
        recovery_keys_threshold=sent.get("recovery_threshold", 0),
        root_token=response.get("root_token", ""),
    )
    if show_document(call, shown):  # It has printed JSON or YAML.
        return EXIT_OK
    for title, keys in (("Unseal Key", shown["unseal_keys_b64"]), ("Recovery Key", shown["recovery_keys_b64"] or [])):
        for number, key in enumerate(keys, 1):
            call.out(f"{title} {number}: {key}")
    call.out(f"\nInitial Root Token: {shown['root_token']}\n")
    if any(value for name, value in sent.items() if "pgp" in name):
        call.out("To decrypt a value that was encrypted with a PGP key: echo VALUE | base64 -d | gpg -d\n")
    count = len(shown["unseal_keys_b64"])
    threshold = shown["unseal_threshold"]
    if count:
        call.out(
            f"The unseal key has been split into {count} share(s). Give each share to a different person.\n"
            f"After every start or sealing of a node, {threshold} of them must be entered before it serves requests.\n\n"
            f"The shares are stored nowhere else. With fewer than {threshold} left, the data can never be read again.\n"
            '"conclave operator rekey" creates new shares with the old ones.'
        )
    elif shown["recovery_keys_b64"]:
        call.out(
            "Success! Vault is initialized\n\n"
            f"Nodes unseal themselves. Give each recovery key to a different person: {shown['recovery_keys_threshold']} "
            "of them authorise\na new root token or a seal migration. They cannot replace the seal's key: if it is lost, "
            "so is the data."
        )
    else:
        call.out(
            "Success! Vault is initialized\n\n"
            'There are no recovery keys yet. Create them with "conclave operator rotate-keys -target=recovery -init".'
        )
    return EXIT_OK


@command(
    "operator unseal [options] [KEY]",
    FORMAT,
    Flag("reset", "Discard the entered shares.", Kind.BOOLEAN),
    Flag("migrate", "The share is for a migration to another type of seal.", Kind.BOOLEAN),
    arguments=(0, 1),
)
def unseal(call: Call) -> int:
    """Enter one share of the unseal key.

    Without KEY, the share is prompted for, without echo; "-" reads it from stdin. Shares may be base64 or hex, in any order.
    The node is unsealed once the required number of shares was entered. With an automatic seal, enter recovery keys: after
    `operator seal`, and with -migrate.

        $ conclave operator unseal
    """
    body: dict[str, Any] = {"reset": True}
    if not call.flags.boolean("reset"):
        key = call.argument(0)
        if key == "-":
            key = document("-", call.stdin)
        key = clean_value(key) or call.prompt_hidden("Unseal Key (will be hidden): ")
        body = {"key": key, "migrate": call.flags.boolean("migrate")}
    with doing("Error unsealing"):
        response = call.client.fetch("PUT", "sys/unseal", body)
    show_seal_status(call, response)
    return EXIT_OK


@command("operator seal [options]")
def seal(call: Call) -> int:
    """Seal a node: it discards its keys, and serves no requests until it is unsealed."""
    with doing("Error sealing"):
        call.client.request("PUT", "sys/seal")
    call.out("Success! Vault is sealed.")
    return EXIT_OK


@command("operator step-down [options]")
def step_down(call: Call) -> int:
    """Make the active node hand over leadership to a standby."""
    with doing("Error stepping down"):
        call.client.request("PUT", "sys/step-down")
    call.out(f"Success! Stepped down: {shown_address(call.client.settings.address)}")
    return EXIT_OK


@command("operator key-status [options]", FORMAT)
def key_status(call: Call) -> int:
    """Print the term of the current encryption key, and the age of each key."""
    with doing("Error reading key status"):
        response = call.client.fetch("GET", "sys/key-status")
    show_warnings(call, response.get("warnings"))
    return _show_key_status(call, response.get("data") or response)


def _show_key_status(call: Call, data: dict[str, Any]) -> int:
    shown = record(
        term=data.get("term", 0), install_time=data.get("install_time", ""), encryptions=data.get("encryptions", 0)
    )
    additions = ("oldest_term", "install_times", "namespace_install_times", batch_keys.EXPIRY)
    shown.update({name: data[name] for name in additions if name in data})
    if show_document(call, shown):
        return EXIT_OK
    rows = [
        ["Key Term", cell(shown["term"])],
        ["Install Time", _short_time(str(shown["install_time"]))],
        ["Encryption Count", cell(shown["encryptions"])],
    ]
    if "oldest_term" in data:
        rows.append(["Oldest Term", cell(data["oldest_term"])])
    call.out(columns(rows))
    ages = [_age_row(name.replace("_", " "), stamp) for name, stamp in data.get("install_times", {}).items()]
    ages += [_age_row(f"namespace {path}", stamp) for path, stamp in data.get("namespace_install_times", {}).items()]
    if ages:
        call.out("\n" + table(["Key", "Installed", "Age"], ages))
    batch_keys.show_expiry(call, data)
    return EXIT_OK


def _age_row(name: str, stamp: str | None) -> list[str]:
    if not stamp:
        return [name, "unknown", "unknown"]
    seconds = max(0, time.time_ns() - parse_rfc3339(stamp)) // NANOSECONDS
    days = seconds // 86_400
    return [name, _short_time(stamp), f"{days}d" if days else format_short(seconds)]


def _short_time(stamp: str) -> str:
    """2026-11-24T00:09:49.3Z as 24 Nov 26 00:09 UTC."""
    try:
        return datetime.fromisoformat(stamp[:19] + "+00:00").strftime("%d %b %y %H:%M UTC")
    except ValueError:
        return stamp


@command(
    "operator rotate [options]",
    FORMAT,
    batch_keys.REVOKE,
    Flag(
        "all", "Replace all keys, and encrypt all records again. Batch tokens and browser sessions end.", Kind.BOOLEAN
    ),
    YES._replace(aliases=("force",)),
)
def rotate(call: Call) -> int:
    """Create a new encryption key for new data; existing data stays readable.

    After a leak, -all replaces every key. It asks first, shows the progress, and returns when it is done. If it is
    interrupted, the server continues; run it again to resume waiting. It needs read, update and sudo on sys/rotate/all.

        $ conclave operator rotate
        $ conclave operator rotate -all
    """
    if call.flags.boolean("all"):
        return rotate_all(call)
    if call.flags.boolean("yes"):
        raise UsageError("-yes or -force needs -all")
    with doing("Error rotating key"):
        call.client.request("POST", "sys/rotate", body=batch_keys.revocation(call) or None)
    with doing("The key was rotated. Error reading key status"):  # The client's own batch token may have ended.
        response = call.client.fetch("GET", "sys/key-status")
    data = response.get("data") or response
    if batch_keys.revocation(call) and batch_keys.EXPIRY not in data:
        raise ServerError("The key was rotated, but this server ignores -revoke-batch-tokens: batch tokens stay valid")
    if call.format == "table":
        call.out("Success! Rotated key\n")
    return _show_key_status(call, data)


@command("operator members [options]", FORMAT)
def members(call: Call) -> int:
    """List the unsealed nodes of the cluster."""
    with doing("Error reading the cluster's nodes"):
        response = call.client.fetch("GET", "sys/ha-status")
    content = response.get("data") or response
    if show_document(call, {"Nodes": content.get("nodes") or []}):
        return EXIT_OK
    titles = ["Host Name", "API Address", "Cluster Address", "Active Node", "Version", "Upgrade Version", "Last Echo"]
    names = ["hostname", "api_address", "cluster_address", "active_node", "version", "upgrade_version", "last_echo"]
    nodes = sorted(content.get("nodes") or [], key=lambda node: str(node.get("api_address")))
    rows = [[_node_cell(name, node.get(name)) for name in names] for node in nodes]
    call.out(table(titles, rows))
    return EXIT_OK


def _node_cell(name: str, value: Any) -> str:
    text = scalar(value, none="")
    if name == "last_echo" and text:
        return text.partition(".")[0].rstrip("Z") + "Z"  # without fractions of a second
    return text
