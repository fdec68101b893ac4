"""Restrictions of a single listener, as a handler in front of the core.

A node's listeners share one core, but each `listener` block of the configuration can allow less than the node does.
`conclave/server/sockets.py` turns these keys of a block into `Rules`:

* `metrics_only`: serves only sys/metrics; `disallow_metrics`: serves everything else
* `disable_replication_status_endpoints`: hides the status of replication
* `disable_unauthed_…_endpoints`: requires a token to rekey or to generate a root token. If any listener allows these with
  key shares alone, the whole node does. So each other listener must *close* those paths, which makes them need a token.
* `redact_…`: names the fields that `system/lifecycle/routes/redaction.py` hides
* `max_request_duration`: the deadline of calls to external systems, unless it is the default

The requests of a listener without restrictions go directly to the core.
"""

from collections.abc import Callable
from typing import Final, override

from msgspec import Struct

from conclave.api.handler import Handler
from conclave.core.request.outcomes import Outcome
from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.sdk.engine import Request
from conclave.sdk.errors import NotFound, PermissionDenied, RequestError
from conclave.sdk.messages import REQUEST_SECONDS_MAX

METRICS_PATH: Final = "sys/metrics"
REPLICATION_STATUS_PATHS: Final = ("sys/replication/status", "sys/replication/dr/status")
REKEY_PREFIX: Final = "sys/rekey"  # also sys/rekey-recovery-key/
ROOT_GENERATION_PREFIX: Final = "sys/generate-root"


class Rules(Struct, frozen=True):
    """The restrictions of a listener."""

    metrics_only: bool = False
    disallows_metrics: bool = False
    hides_replication_status: bool = False
    closed_prefixes: tuple[str, ...] = ()  # paths below these need a token here
    redacted: tuple[str, ...] = ()  # see `Request.redacted`
    request_seconds_max: float = REQUEST_SECONDS_MAX


class Restrictions(Handler):
    """A handler that rejects restricted requests, and passes the others on."""

    def __init__(self, handler: Handler, rules: Rules) -> None:
        self._handler = handler
        self._rules = rules

    @override
    def handle(self, request: Request, done: Callable[[Outcome], None], /) -> None:
        rejection = self._rejection(request.path)
        if rejection is not None:
            done(rejection)
            return
        request.seconds_max = self._rules.request_seconds_max
        if request.path.startswith(SYSTEM_PATH):
            request.needs_token = request.path.startswith(self._rules.closed_prefixes)
            request.redacted = self._rules.redacted
        if request.needs_token and not request.token:
            done(PermissionDenied("permission denied"))
        else:
            self._handler.handle(request, done)

    def _rejection(self, path: str) -> RequestError | None:
        is_metrics = path == METRICS_PATH
        if is_metrics and self._rules.disallows_metrics:
            return PermissionDenied("metrics endpoint is disabled for this listener")
        if not is_metrics and self._rules.metrics_only:
            return NotFound("this listener only serves the metrics endpoint")
        if self._rules.hides_replication_status and path.rstrip("/").endswith(REPLICATION_STATUS_PATHS):
            return NotFound("the replication status is disabled for this listener")
        return None


def restricted(handler: Handler, rules: Rules) -> Handler:
    """Return the handler of a listener's requests; without restrictions, the handler itself."""
    return handler if rules == Rules() else Restrictions(handler, rules)
