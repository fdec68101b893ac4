"""Wraps the parts of a worker in spans, as `core/node/tracing.py` does for the main process."""

from conclave.config.schema import Traces
from conclave.core.node.tracing import Tracing, replace
from conclave.telemetry.traces import spans
from conclave.workers.ipc.channel import Channel, Replied
from conclave.workers.ipc.messages import Commit, Message, Reply, Verdict
from conclave.workers.worker.local_state import LocalState
from conclave.workers.worker.serving import Serving

_RESULTS = {Verdict.DONE: "committed", Verdict.REJECTED: "rejected", Verdict.REDO: "repeated"}


def trace(settings: Traces, node_id: str, serving: Serving, local: LocalState, channel: Channel) -> Tracing:
    """Start the traces of this worker.

    Raises:
        ValueError: a TLS file cannot be used.
    """
    tracing, request = Tracing(settings, node_id), channel.request

    def requested(message: Message, replied: Replied) -> None:
        parent = spans.current()
        if parent is None or not isinstance(message, Commit):
            request(message, replied)
            return
        span = parent.child("commit")

        def settled(reply: Reply) -> None:
            span.describe({"conclave.result": _RESULTS[reply.verdict]})
            span.end(has_failed=reply.verdict is Verdict.REJECTED)
            replied(reply)

        request(message, settled)

    replace(serving.handle, tracing.entry(serving.handle))
    replace(serving.attempt, tracing.resuming(serving.attempt))
    replace(request, requested)
    tracing.wrap_pipeline(local.pipeline)
    tracing.keep_on_leader(serving.preparer, lambda: local.is_leading)
    return tracing
