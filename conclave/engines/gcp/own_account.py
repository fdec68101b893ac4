"""Keeps rolesets, static and impersonated accounts from handing out the mount's own service account.

A client with credentials of that account would have the mount's rights (`sdk/root_credentials/own_account.py`). So requests
are rejected by `check_not_own`, and `conclave report` lists the stored records that `risks_of_account` finds.

A mount without a key in its configuration uses the node's default credentials. Their account is known only after Google's
library has fetched a token. A report only reads storage, so it finds no risk in such a mount.
"""

from collections.abc import Iterator

from conclave.providers.google.mounts import access_of, google_of
from conclave.sdk import Context, MountContext
from conclave.sdk.engine.risks import Risk
from conclave.sdk.root_credentials.own_account import is_among, own_account_error, own_account_risk


async def check_not_own(ctx: MountContext, email: str) -> None:
    """Raise `InvalidRequest` if the mount acts as this account. In an imported record, `email` may be the account's id."""
    if is_among(email, *await google_of(ctx).own_names()):
        raise own_account_error("service_account_email")


def risks_of_account(ctx: Context, email: str, *, has_bindings: bool = False) -> Iterator[Risk]:
    """Yield a risk if a record's account is the mount's own. `has_bindings` tells whether the record grants it IAM roles."""
    if not is_among(email, *access_of(ctx).own_names):
        return
    # The report usually advises to delete the record. But that would remove its bindings, and so take IAM roles from the
    # mount's account. The advice is then to configure the mount with the key of another account.
    if has_bindings:
        yield own_account_risk({"credentials": "@OTHER_KEY_FILE"}, path="config")
    else:
        yield own_account_risk()
