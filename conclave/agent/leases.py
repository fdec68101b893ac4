"""Renews tokens and leases, and decides when they must be replaced.

A lease is renewed after about two thirds of its time. Near its maximum lifetime, renewals no longer extend it. The caller
must then *replace* it: log in again, or fetch a new secret. That is due when only the lease's *reserve* is left, which is a
fifth of its first duration. For example, a lease of 60 minutes is renewed after 36 to 40 minutes, and is replaced 12 minutes
before its final end.

A failed renewal is retried until the reserve begins. During an outage, nothing can replace the lease, so the retries go on
until it expires.
"""

import logging
import random
import time
from dataclasses import dataclass, replace
from typing import Final

from conclave.agent.errors import is_denial, is_final, is_outage
from conclave.agent.upstream import Document, Upstream
from conclave.client.errors import CommandError

log = logging.getLogger(__name__)

RESERVE_SHARE: Final = 0.2
RETRY_SECONDS_MAX: Final = 30.0


@dataclass(frozen=True)
class Lease:
    """The lifetime of a token or secret. The persistent cache stores it with these names.

    Attributes:
        token: the token itself, or the one that obtained the secret.
        lease_id: "" for a token.
        namespace: of the request that obtained it; None for the configured one.
        seconds: the first duration.
        ends_at: the time at which it expires, like `due_at` in seconds of the wall clock.
        due_at: the time of the next renewal, or of the replacement if it is not renewable.
        is_renewable: False also if the server would renew it, but the next renewal would fall into the reserve.
    """

    token: str
    lease_id: str
    namespace: str | None
    seconds: float
    ends_at: float = 0.0
    due_at: float = 0.0
    is_renewable: bool = False


def lease_of(response: Document, token: str, now: float, namespace: str | None = None) -> Lease | None:
    """Return the lease in the response to a request with `token`; None if nothing in it expires."""
    auth = response.get("auth") or {}
    seconds = (auth or response).get("lease_duration")
    if not seconds:
        return None
    if auth:
        lease = Lease(token=auth.get("client_token") or token, lease_id="", namespace=namespace, seconds=seconds)
    elif response.get("lease_id"):
        lease = Lease(token=token, lease_id=response["lease_id"], namespace=namespace, seconds=seconds)
    else:
        return None
    return extended(lease, response, now)


def look_up(upstream: Upstream, token: str) -> Document:
    """Describe an existing token in the form of a login's response."""
    data = upstream.call("GET", "auth/token/lookup-self", token).get("data") or {}
    seconds = data.get("ttl") or 0
    if not seconds and data.get("expire_time"):  # The token is in its last second, but 0 would mean "never expires".
        seconds = 1
    auth = {"client_token": token, "accessor": data.get("accessor"), "renewable": data.get("renewable")}
    return {"auth": {**auth, "lease_duration": seconds}}


def extended(lease: Lease, response: Document, now: float) -> Lease:
    """Return a lease with the times that a response grants."""
    granted = response.get("auth") or response
    seconds = granted.get("lease_duration") or 0
    renew_at = now + seconds * random.uniform(0.6, 2 / 3)
    return _scheduled(replace(lease, ends_at=now + seconds, is_renewable=bool(granted.get("renewable"))), renew_at)


def renewed(lease: Lease, upstream: Upstream) -> Lease | None:
    """Renew a lease that is due, and return it with its next `due_at`; None if it must be replaced now.

    After a failure that may pass, that time is the one of the next attempt.
    """
    if not lease.is_renewable:
        return None
    if lease.lease_id:
        path = "sys/leases/renew"
        body = {"lease_id": lease.lease_id}
    else:
        path = "auth/token/renew-self"
        body = {}
    now = time.time()
    try:
        # An increment of 0 lets the server choose the duration.
        response = upstream.call("PUT", path, lease.token, {**body, "increment": 0}, namespace=lease.namespace)
    except CommandError as error:
        log.warning("renewal failed", extra={"reason": str(error)})
        retry_at = time.time() + min(lease.seconds / 30, RETRY_SECONDS_MAX)
        # The first matching row applies. A proxy's 401 or 403 is both a denial and an outage, and counts as a denial.
        #
        #   the failure                                        the lease
        #   denial: 401 or 403                                 is replaced now
        #   outage: unreachable, sealed, or a secondary        is retried until it expires
        #   final: most other statuses below 500               is replaced now
        #   any other, such as 429, 500 or a lost response     is retried until its reserve begins
        if is_denial(error):
            return None
        if is_outage(error) and retry_at < lease.ends_at:  # Nothing can replace the lease now, so use up its reserve.
            return replace(lease, due_at=retry_at)
        if is_final(error):
            return None
        return _scheduled(lease, retry_at)
    return extended(lease, response, now)


def _scheduled(lease: Lease, renew_at: float) -> Lease:
    # Plan the renewal if it is possible before the reserve begins. Otherwise, plan the replacement.
    replace_at = lease.ends_at - lease.seconds * RESERVE_SHARE
    if lease.is_renewable and renew_at < replace_at:
        return replace(lease, due_at=renew_at)
    return replace(lease, due_at=replace_at, is_renewable=False)
