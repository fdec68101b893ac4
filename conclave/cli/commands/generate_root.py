"""`operator generate-root`: a new root token, created by several holders of key shares.

The server returns the token encrypted, with a one-time password (OTP) or a PGP key. `cli/ceremony.py` sends the requests.
"""

import secrets
from typing import Any, Final
lazy import base64

from conclave.cli.ceremony import Endpoints, Paths, fetch_data, submit_share
from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import record, show_document, show_field
from conclave.cli.public_keys import public_key
from conclave.cli.reading import line
from conclave.cli.table import columns
from conclave.client.errors import EXIT_OK, CommandError, UsageError
from conclave.formats.documents.json_text import Fields, cell, scalar
from conclave.formats.text import clean_value

_BASE: Final = Paths("sys/generate-root-token", "sys/generate-root")  # Vault and OpenBao each have only one of them.
_OF_SECONDARY: Final = "sys/replication/dr/secondary/generate-operation-token"
_OTP_NOTICE: Final = """\
The field OTP is a new one-time password. The new token will be encrypted with
it, and -decode needs it: keep it until then."""
_LETTERS: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789"
_OTP_LENGTH_DEFAULT: Final = 26  # if the server names no length


@command(
    "operator generate-root [options] [KEY]",
    FORMAT,
    Flag("init", "Start the ceremony.", Kind.BOOLEAN),
    Flag("status", "Print the progress.", Kind.BOOLEAN),
    Flag("cancel", "Cancel the ceremony, and discard the entered shares.", Kind.BOOLEAN),
    Flag("decode", "Decrypt this encoded token with -otp; - reads it from stdin."),
    Flag("generate-otp", "Print a one-time password of the right length.", Kind.BOOLEAN),
    Flag("otp", "The one-time password to start with, or to decode with."),
    Flag("pgp-key", "File with a PGP public key that encrypts the token instead."),
    Flag("nonce", "The nonce that -init printed."),
    Flag(
        "dr-token",
        "Create a DR operation token on a secondary, or on a cluster whose backups are newer than its data.",
        Kind.BOOLEAN,
    ),
    Flag("recovery-token", "Rejected: there is no recovery mode.", Kind.BOOLEAN),
    arguments=(0, 1),
)
def generate_root(call: Call) -> int:
    """Create a root token with a quorum of key shares.

    This is a ceremony: start it with -init, and let each owner of a key share enter that share. The last owner gets the
    encoded token; decode it with the one-time password of -init.

        $ conclave operator generate-root -init
        $ conclave operator generate-root -nonce=...
        $ conclave operator generate-root -decode=... -otp=...
    """
    flags = call.flags
    base = Paths(_OF_SECONDARY, _OF_SECONDARY) if flags.boolean("dr-token") else _BASE
    at = Endpoints(state=base.below("attempt"), update=base.below("update"))
    if flags.boolean("recovery-token"):
        raise UsageError("-recovery-token is not supported: there is no recovery mode; see `operator raft recover`")
    if flags.boolean("generate-otp"):
        with doing("Error reading the length of a token"):
            length = fetch_data(call, "GET", at.state).get("otp_length") or _OTP_LENGTH_DEFAULT
        otp = "".join(secrets.choice(_LETTERS) for _ in range(length))
        return _show_value(call, otp, document={"otp": otp, "otp_length": length})
    if flags.is_given("decode"):
        return _decode(call)
    if flags.boolean("init"):
        key = public_key(flags.text("pgp-key"))
        with doing("Error initializing root generation"):
            data = fetch_data(call, "PUT", at.state, {"otp": flags.text("otp"), "pgp_key": key})
        if data.get("otp"):
            call.warn(_OTP_NOTICE)
        return _show(call, data)
    if flags.boolean("status"):
        with doing("Error getting root generation status"):
            return _show(call, fetch_data(call, "GET", at.state))
    if flags.boolean("cancel"):
        with doing("Error canceling root token generation"):
            fetch_data(call, "DELETE", at.state)
        call.out("Success! Root token generation canceled (if it was started)")
        return EXIT_OK
    not_started = "No root generation is in progress; start one with -init"
    return _show(call, submit_share(call, at, failure="Error posting the key share", not_started=not_started))


def _decode(call: Call) -> int:
    otp = call.flags.text("otp")
    encoded = call.flags.text("decode")
    encoded = line(call.stdin) if encoded == "-" else clean_value(encoded)
    if not otp:
        raise UsageError("-decode needs the one-time password in -otp")
    token = decode_token(encoded, otp)
    return _show_value(call, token, document={"token": token})


def _show_value(call: Call, value: str, *, document: dict[str, Any]) -> int:
    """Print the document if the format is JSON or YAML, and otherwise only the value."""
    if show_document(call, document):
        return EXIT_OK
    return show_field(call, value, missing="")


def decode_token(encoded: str, otp: str) -> str:
    """Decrypt a token: base64 without padding, combined bit by bit (XOR) with the one-time password.

    Raises:
        CommandError: it does not match the password, or is not base64.
    """
    try:
        raw = base64.b64decode(encoded.rstrip("="), validate=True, padded=False)
        if len(raw) != len(otp.encode()):
            raise CommandError(
                f"Error decoding root token: it has {len(raw)} bytes, the one-time password {len(otp.encode())}"
            )
        return bytes(a ^ b for a, b in zip(raw, otp.encode(), strict=True)).decode()
    except ValueError as error:  # includes binascii.Error and UnicodeDecodeError
        raise CommandError("Error decoding root token: it does not belong to this one-time password") from error


def _state(data: dict[str, Any]) -> Fields:
    return record(
        nonce=data.get("nonce", ""),
        started=bool(data.get("started")),
        progress=data.get("progress", 0),
        required=data.get("required", 0),
        complete=bool(data.get("complete")),
        encoded_token=data.get("encoded_token", ""),
        encoded_root_token=data.get("encoded_root_token", ""),
        pgp_fingerprint=data.get("pgp_fingerprint", ""),
        otp=data.get("otp", ""),
        otp_length=data.get("otp_length", 0),
    )


def _show(call: Call, data: dict[str, Any]) -> int:
    shown = _state(data)
    if show_document(call, shown):
        return EXIT_OK
    rows = [
        ["Nonce", shown["nonce"]],
        ["Started", scalar(shown["started"], none="")],
        ["Progress", f"{shown['progress']}/{shown['required']}"],
        ["Complete", scalar(shown["complete"], none="")],
    ]
    for title, name in (("PGP Fingerprint", "pgp_fingerprint"), ("Encoded Token", "encoded_token"), ("OTP", "otp")):
        if shown[name]:
            rows.append([title, shown[name]])
    if shown["otp_length"]:
        rows.append(["OTP Length", cell(shown["otp_length"])])
    call.out(columns(rows))
    return EXIT_OK
