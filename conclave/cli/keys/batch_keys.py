"""What the commands that replace keys say about batch tokens.

A batch token is not stored, so anybody who has the key that encrypts it can forge one. A replaced key stays valid for batch
tokens until the real ones have expired, unless the operator revokes them all (`core/seal/batch_keys.py`).
"""

from typing import Any, Final

from conclave.cli.command import Call
from conclave.cli.flags import Flag, Kind

REVOKE: Final = Flag("revoke-batch-tokens", "Revoke all batch tokens, which the old keys could forge.", Kind.BOOLEAN)
EXPIRY: Final = "old_batch_keys_expire_time"
"""A response's field: a date, "unknown" until the server has an estimate, or null if no old key is valid."""


def revocation(call: Call) -> dict[str, Any]:
    """Return the request's field for the flag, if that is set."""
    return {"revoke_batch_tokens": True} if call.flags.boolean(REVOKE.name) else {}


def show_expiry(call: Call, data: dict[str, Any]) -> None:
    """Print until when the old keys grant access, if the server reports it."""
    if data.get(EXPIRY) == "unknown":
        call.out("\nOld keys still validate batch tokens. The active node is estimating their end date.")
    elif data.get(EXPIRY):
        call.out(f"\nOld keys validate batch tokens until {data[EXPIRY]}.")
        call.out("If they have leaked, end all batch tokens now: conclave operator rotate -revoke-batch-tokens")
    elif EXPIRY in data:
        call.out("\nOld keys validate no batch tokens.")
