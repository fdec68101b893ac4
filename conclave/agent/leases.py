"""Renews tokens and leases, and decides when they must be replaced.

A lease is renewed after two thirds of its time. Once renewals no longer extend it, it is replaced while a fifth of its usual
time is left. A failed renewal is retried until that point; during an outage, when nothing can replace the lease, until
it expires.
"""

import logging
import random
import time
from typing import Final

from msgspec import Struct, field, structs

from conclave.agent.errors import is_final, is_outage
from conclave.agent.upstream import Document, Upstream
from conclave.client.errors import CommandError

log = logging.getLogger(__name__)

RESERVE_SHARE: Final = 0.2
RETRY_SECONDS_MAX: Final = 30.0


class Lease(Struct, frozen=True):
    """The lifetime of a token or secret.

    Attributes:
        token: the token itself, or the one that obtained the secret.
        lease_id: "" for a token.
        namespace: of the request that obtained it; None for the configured one.
        seconds: the first duration.
        due_at: the time of the next renewal, or of the replacement if it is not renewable.
    """

    token: str
    lease_id: str
    namespace: str | None
    seconds: float
    expires_at: float = field(default=0.0, name="ends_at")  # the name in the persistent cache
    due_at: float = 0.0
    is_renewable: bool = False


def lease_of(response: Document, token: str, now: float, namespace: str | None = None) -> Lease | None:
    """Return the lease in the response to a request with `token`; None if nothing in it expires."""
    auth = response.get("auth") or {}
    seconds = (auth or response).get("lease_duration")
    if not seconds or not (auth or response.get("lease_id")):
        return None
    lease = Lease(auth.get("client_token") or token, "" if auth else response["lease_id"], namespace, seconds)
    return extended(lease, response, now)


def extended(lease: Lease, response: Document, now: float) -> Lease:
    """Return a lease with the times that a response grants."""
    granted = response.get("auth") or response
    seconds = granted.get("lease_duration") or 0
    renew_at = now + seconds * random.uniform(0.6, 2 / 3)
    return _scheduled(
        structs.replace(lease, expires_at=now + seconds, is_renewable=bool(granted.get("renewable"))), renew_at
    )


def renewed(lease: Lease, upstream: Upstream) -> Lease | None:
    """Renew a lease that is due; None if it must be replaced now."""
    if not lease.is_renewable:
        return None
    path, body = ("sys/leases/renew", {"lease_id": lease.lease_id}) if lease.lease_id else ("auth/token/renew-self", {})
    now = time.time()
    try:
        response = upstream.call("PUT", path, lease.token, {**body, "increment": 0}, namespace=lease.namespace)
    except CommandError as error:
        log.warning("renewal failed", extra={"reason": str(error)})
        retry_at = time.time() + min(lease.seconds / 30, RETRY_SECONDS_MAX)
        if is_outage(error) and retry_at < lease.expires_at:
            return structs.replace(lease, due_at=retry_at)
        return None if is_final(error) else _scheduled(lease, retry_at)
    return extended(lease, response, now)


def _scheduled(lease: Lease, renew_at: float) -> Lease:
    replace_at = lease.expires_at - lease.seconds * RESERVE_SHARE
    if lease.is_renewable and renew_at < replace_at:
        return structs.replace(lease, due_at=renew_at)
    return structs.replace(lease, due_at=replace_at, is_renewable=False)
