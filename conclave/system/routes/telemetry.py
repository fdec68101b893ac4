"""sys/metrics: the permission to read this node's metrics. `telemetry/prometheus.py` creates the response.

The listener's configuration determines the format, and whether a token is needed at all. This operation exists so that the
permission is checked like any other. Source: Vault's API page "sys/metrics".

A node without a quorum checks the token in its last known state, because alerts matter most then.
"""

from typing import Annotated

from msgspec import Meta, Struct

from conclave.sdk.engine import Context, Response, Works, operation


class MetricsParameters(Struct):
    """The format of the metrics; only the API uses it."""

    format: Annotated[str, Meta(description="`prometheus` for its text format; JSON by default.")] = ""


class TelemetryOperations:
    """The metrics part of `sys/`."""

    unlisted = ("metrics",)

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
