"""sys/metrics: only the check of the permission to read this node's metrics. The handler returns nothing.

The HTTP layer (`api/app.py`) serves the metrics itself. Unless the listener offers them without a token, it first runs this
operation, so that the permission is checked like any other. It also chooses the format; `telemetry/prometheus.py` creates it.

Alerts matter most when the cluster is in trouble. So a node without a quorum checks the token in its last known state, and
the operation also works under overload, on a state that is unchecked or corrupt, and while all audit devices fail.

Source: Vault's API page "sys/metrics".
"""

from typing import Annotated

from msgspec import Meta, Struct

from conclave.sdk.engine import Context, Response, Works, operation


class MetricsParameters(Struct):
    """The format of the metrics; only the API uses it."""

    format: Annotated[str, Meta(description="`prometheus` for its text format; JSON by default.")] = ""


class TelemetryOperations:
    """The metrics part of `sys/`."""

    unlisted = ("metrics",)  # The web interface does not offer this route.

    @operation(
        "metrics",
        read=MetricsParameters,
        is_local=True,
        needs_quorum=False,
        works=Works.ON_SECONDARY
        | Works.ON_UNCHECKED_STATE
        | Works.UNDER_OVERLOAD
        | Works.WITH_FAILED_AUDIT
        | Works.REJECTING_HEADER,
    )
    def metrics(self, ctx: Context, body: MetricsParameters) -> Response:
        """Return this node's metrics."""
        del ctx, body
        return Response()
