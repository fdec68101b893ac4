"""New key shares for the seal: `rotate-keys` as in OpenBao, and `rekey` as in Vault.

Both commands run the same *ceremony*: -init starts it, and then each owner of an old share runs the command to enter that
share. If it was started with -verify, the new shares take effect only after enough of them were entered with -verify, too.

Vault has the ceremony at `sys/rekey`, OpenBao at `sys/rotate/root`, and Conclave at both. So each request has two `Paths`:
the second is tried if the server does not serve the first. `rekey` starts with Vault's path, except in a namespace, and
`rotate-keys` with OpenBao's.
"""

import contextlib
from typing import Any, Final, NamedTuple

from conclave.cli.ceremony import Endpoints, Paths, fetch_data, submit_share
from conclave.cli.command import FORMAT, Call, command, doing
from conclave.cli.commands.operator import PGP_KEYS, SHARES, THRESHOLD
from conclave.cli.flags import Flag, Kind
from conclave.cli.keys import batch_keys
from conclave.cli.output import record, show_document, show_rows, show_secret
from conclave.cli.public_keys import public_keys
from conclave.client.errors import EXIT_OK, Rejected, ServerError, UsageError
from conclave.client.responses import secret_of
from conclave.formats.documents.json_text import Fields, cell, scalar

_FLAGS: Final = (
    FORMAT,
    SHARES,
    THRESHOLD,
    PGP_KEYS,
    batch_keys.REVOKE,
    Flag("init", "Start the ceremony.", Kind.BOOLEAN),
    Flag("status", "Print the progress.", Kind.BOOLEAN),
    Flag("cancel", "Cancel the ceremony, and discard the entered shares.", Kind.BOOLEAN),
    Flag("verify", "Enter a new share to verify it; with -init: keep the old shares until then.", Kind.BOOLEAN),
    Flag("nonce", "The nonce that -init printed."),
    Flag(
        "target",
        "barrier for the unseal key's shares, or recovery for the recovery keys of an automatic seal.",
        default="barrier",
    ),
    Flag("backup", "Store an encrypted copy of the new shares on the server; needs -pgp-keys.", Kind.BOOLEAN),
    Flag("backup-retrieve", "Print the copy of -backup.", Kind.BOOLEAN),
    Flag("backup-delete", "Delete the copy of -backup.", Kind.BOOLEAN),
)
_WARNING: Final = """\
WARNING! The new shares are shown once, unencrypted, after the last old share. Keep them safe: without
enough of them, nobody can unseal the {} again."""


class _Words(NamedTuple):
    """The names of a ceremony in messages."""

    noun: str
    canceled: str


_ROTATION: Final = _Words("rotation", "Success! Canceled rotation (if it was started)")
_REKEY: Final = _Words("rekey", "Success! Canceled rekeying (if it was started)")


@command("operator rotate-keys [options] [KEY]", *_FLAGS, arguments=(0, 1))
def rotate_keys(call: Call) -> int:
    """Create new key shares, as `operator rekey` does; this is OpenBao's name for it.

    Only this command creates the first recovery keys of a cluster that has none.

        $ conclave operator rotate-keys -target=recovery -init
    """
    base, backup = _paths(call)
    return _run(call, _ROTATION, _openbao_first(base), _openbao_first(backup))


@command("operator rekey [options] [KEY]", *_FLAGS, arguments=(0, 1))
def rekey(call: Call) -> int:
    """Create new key shares with a quorum of the old ones.

    Start the ceremony, then let each owner of an old share enter it; the last owner gets the new shares. With -namespace,
    it replaces the shares of a namespace that has its own seal. With PGP keys, each new share is encrypted for its owner.

        $ conclave operator rekey -init -key-shares=2 -key-threshold=2 -pgp-keys=ann.asc,bob.asc -backup
        $ conclave operator rekey -nonce=...
    """
    if call.client.settings.namespace:  # Vault's paths reject a namespace.
        base, backup = _paths(call)
        return _run(call, _REKEY, _openbao_first(base), _openbao_first(backup))
    return _run(call, _REKEY, *_paths(call))


def _openbao_first(vault_first: Paths) -> Paths:
    return Paths(first=vault_first.other, other=vault_first.first)


def _paths(call: Call) -> tuple[Paths, Paths]:
    """Return the paths of the target's ceremony and of its backup, Vault's first."""
    target = call.flags.text("target").lower()
    if target == "barrier":
        return Paths("sys/rekey", "sys/rotate/root"), Paths("sys/rekey/backup", "sys/rotate/root/backup")
    if target in ("recovery", "hsm"):
        backup = Paths("sys/rekey/recovery-key-backup", "sys/rotate/recovery/backup")
        return Paths("sys/rekey-recovery-key", "sys/rotate/recovery"), backup
    raise UsageError(f'Unknown target "{target}": use barrier or recovery')


def _run(call: Call, words: _Words, base: Paths, backup: Paths) -> int:
    """Perform the one step that the flags select; by default, enter a share."""
    flags = call.flags
    is_verification = flags.boolean("verify") and not flags.boolean("init")
    state = base.below("verify" if is_verification else "init")
    if flags.boolean("init"):
        with doing(f"Error initializing {words.noun}"):
            data = fetch_data(call, "POST", state, _start_body(call))
        if data.get("complete"):  # the first recovery keys need no quorum
            return _show_keys(call, data)
        if batch_keys.revocation(call) and not data.get("revoke_batch_tokens"):
            raise ServerError(f"The {words.noun} has started, but it ignores -revoke-batch-tokens; -cancel ends it")
        if not data.get("pgp_fingerprints"):
            call.warn(_WARNING.format("namespace" if call.client.settings.namespace else "cluster"))
        return _show_state(call, data)
    if batch_keys.revocation(call):
        raise UsageError("-revoke-batch-tokens needs -init")
    if flags.boolean("status"):
        with doing(f"Error reading {words.noun} status"):
            return _show_state(call, fetch_data(call, "GET", state))
    if flags.boolean("cancel"):
        with doing(f"Error canceling {words.noun}"):
            fetch_data(call, "DELETE", state, None if is_verification else _cancel_body(call, state))
        call.out(words.canceled)
        return EXIT_OK
    if flags.boolean("backup-retrieve"):
        with doing("Error retrieving the stored shares"):
            return _show_backup(call, fetch_data(call, "GET", backup))
    if flags.boolean("backup-delete"):
        with doing("Error deleting the stored shares"):
            fetch_data(call, "DELETE", backup)
        call.out("Success! Deleted the stored shares (if there were any)")
        return EXIT_OK
    update = base.below("verify" if is_verification else "update")
    data = submit_share(
        call,
        Endpoints(state, update),
        failure=f"Error posting {words.noun} key",
        not_started=f"No {words.noun} is in progress; start one with -init",
    )
    return _show_keys(call, data) if data.get("complete") else _show_state(call, data)


def _cancel_body(call: Call, state: Paths) -> dict[str, Any] | None:
    """Return the nonce, without which Vault does not cancel a recent rekeying."""
    nonce = call.flags.text("nonce")
    # With `show`, the client prints its first request instead of sending it, and that must be the cancellation.
    if not nonce and not call.client.settings.show:
        with contextlib.suppress(Rejected):  # a policy may allow only the cancellation
            nonce = fetch_data(call, "GET", state).get("nonce", "")
    return {"nonce": nonce} if nonce else None


def _start_body(call: Call) -> dict[str, Any]:
    return {
        "secret_shares": call.flags.integer("key-shares"),
        "secret_threshold": call.flags.integer("key-threshold"),
        "pgp_keys": public_keys(call.flags.text("pgp-keys")) or None,
        "backup": call.flags.boolean("backup"),
        "require_verification": call.flags.boolean("verify"),
        **batch_keys.revocation(call),
    }


def _state(data: dict[str, Any]) -> Fields:
    # `n` is the number of new shares, and `t` their threshold. `progress` of the `required` old shares have been entered.
    return record(
        nonce=data.get("nonce", ""),
        started=bool(data.get("started")),
        t=data.get("t", 0),
        n=data.get("n", 0),
        progress=data.get("progress", 0),
        required=data.get("required", 0),
        pgp_fingerprints=data.get("pgp_fingerprints"),
        backup=bool(data.get("backup")),
        verification_required=bool(data.get("verification_required")),
        verification_nonce=data.get("verification_nonce", ""),
    )


def _show_state(call: Call, data: dict[str, Any]) -> int:
    shown = _state(data)
    if data.get("revoke_batch_tokens"):
        shown["revoke_batch_tokens"] = True
    if show_document(call, shown):
        return EXIT_OK
    rows = [["Nonce", shown["nonce"]], ["Started", scalar(shown["started"], none="")]]
    if shown["started"]:
        required = data.get("required", shown["t"])  # A verification has no such field: it needs the new threshold.
        rows += [
            ["Progress", f"{shown['progress']}/{required}"],
            ["New Shares", cell(shown["n"])],
            ["New Threshold", cell(shown["t"])],
            ["Verification Required", scalar(shown["verification_required"], none="")],
        ]
        if data.get("revoke_batch_tokens"):
            rows.append(["Revokes Batch Tokens", "true"])
        if shown["verification_nonce"]:
            rows.append(["Verification Nonce", shown["verification_nonce"]])
    if shown["pgp_fingerprints"]:
        rows += [["PGP Fingerprints", cell(shown["pgp_fingerprints"])], ["Backup", scalar(shown["backup"], none="")]]
    return show_rows(call, rows)


def _show_backup(call: Call, data: dict[str, Any]) -> int:
    """Print the stored shares as a secret, with the names of Vault's client."""
    shown = {"Keys": data.get("keys"), "KeysB64": data.get("keys_base64"), "Nonce": data.get("nonce", "")}
    return show_secret(call, secret_of({"data": shown}))


def _show_keys(call: Call, data: dict[str, Any]) -> int:
    keys = data.get("keys_base64") or []
    shown = record(nonce=data.get("nonce", ""), complete=bool(data.get("complete")), keys=data.get("keys"))
    shown["keys_base64"] = data.get("keys_base64")
    shown["pgp_fingerprints"] = data.get("pgp_fingerprints")
    shown["backup"] = bool(data.get("backup"))
    shown["verification_required"] = bool(data.get("verification_required"))
    if data.get("verification_nonce"):
        shown["verification_nonce"] = data["verification_nonce"]
    if show_document(call, shown):
        return EXIT_OK
    fingerprints = shown["pgp_fingerprints"] or []
    for number, key in enumerate(keys, 1):
        if len(fingerprints) == len(keys):
            call.out(f"Key {number} fingerprint: {fingerprints[number - 1]}; value: {key}")
        else:
            call.out(f"Key {number}: {key}")
    call.out(f"\nOperation nonce: {shown['nonce']}")
    if shown["backup"]:
        call.out("\nThe server keeps a copy of the encrypted shares: see -backup-retrieve and -backup-delete.")
    if shown["verification_required"]:
        call.out("\nThe new shares take effect after enough of them were verified with -verify and this nonce:")
        call.out(f"Verification nonce: {shown.get('verification_nonce', '')}")
    elif keys:
        call.out(f"\nThe {len(keys)} new shares are in effect; the old ones are no longer valid.")
    elif call.flags.boolean("verify"):
        call.out("\nThe new shares are verified and in effect; the old ones are no longer valid.")
    batch_keys.show_expiry(call, data)
    return EXIT_OK
