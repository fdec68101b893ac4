"""The check of a field that names a password policy."""

from conclave.sdk.engine import MountContext
from conclave.sdk.errors import InvalidRequest


def advise_if_missing(ctx: MountContext, policy: str | None) -> None:
    """Warn if a password policy does not exist. As in Vault, it may be written later; Terraform often does that."""
    try:
        # Only the error for a missing policy matters. "" is the default, which always exists.
        ctx.password_bits(policy or "")
    except InvalidRequest as error:
        ctx.advise(f"{error}: no password can be generated until it exists")
