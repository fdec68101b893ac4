"""Sends spans to a collector, with OTLP over HTTP.

Spans wait in a bounded queue for a thread, so a slow or dead collector costs spans and nothing else. The log has one line
when exports begin to fail, and one when they work again. The library's own lines are dropped: they repeat for each attempt.
"""

import asyncio
import ipaddress
import logging
import os
import ssl
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, override
from urllib.parse import urlsplit

import requests
from google.protobuf.message import DecodeError
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.sdk.trace.sampling import Sampler

from conclave.formats.client_tls import adapt_urllib3

log = logging.getLogger(__name__)

QUEUED_SPANS_MAX: Final = 8192
"""About 15 MB; beyond it, the oldest spans are dropped."""
BATCH_SPANS_MAX: Final = 512
BATCH_MILLISECONDS: Final = 1000
"""How long spans wait for others."""
STOP_SECONDS_MAX: Final = 0.5
"""How long a stopping process waits for its last spans, unless exports are failing."""
REASON_CHARACTERS_MAX: Final = 400
WARNING_PAUSE_SECONDS: Final = 3600
"""Between warnings about partial successes, which can alternate with full ones."""


class Collector(NamedTuple):
    """The receiver of spans; `config.schema.Traces` describes the fields."""

    endpoint: str
    headers: Mapping[str, str]
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""

    def __repr__(self) -> str:
        return "Collector()"  # The headers may contain credentials.


class Export:
    """The export of one process.

    Args:
        service_name: overrides the name in OpenTelemetry's environment variables (`OTEL_…`), unless it is empty.
        defaults: attributes of this process, which those variables override.

    Raises:
        ValueError: a TLS file cannot be used, or an `OTEL_` variable is invalid.
    """

    def __init__(
        self, collector: Collector, sampler: Sampler, service_name: str, defaults: Mapping[str, str | int]
    ) -> None:
        _check_files(collector)
        self._exporter = _Exporter(collector)
        resource = Resource(defaults).merge(OTELResourceDetector().detect())
        resource = resource.merge(Resource({"service.name": service_name} if service_name else {}))
        # The library's own shutdown could delay the exit by 30 s, so `stop` takes its place.
        self._provider = TracerProvider(sampler, resource, shutdown_on_exit=False)
        self._provider.add_span_processor(_batches(self._exporter))
        self.tracer = self._provider.get_tracer("conclave")

    async def stop(self) -> None:
        """Send the remaining spans, if the collector takes them at once."""
        # The shutdown blocks while the collector does not respond. In a daemon thread, it cannot delay the exit.
        sender = threading.Thread(target=self._provider.shutdown, name="last spans", daemon=True)
        sender.start()
        if not self._exporter.is_failing:
            await asyncio.to_thread(sender.join, STOP_SECONDS_MAX)


class _Exporter(SpanExporter):
    """The library's exporter, with a log of its changes between success and failure."""

    def __init__(self, collector: Collector) -> None:
        self.is_failing = False
        self._quiet_until = 0.0  # No partial success is logged before this monotonic time.
        self._complaints = _Complaints()
        library = logging.getLogger("opentelemetry")
        library.handlers = [self._complaints]
        library.propagate = False
        adapt_urllib3()
        session = requests.Session()
        session.hooks["response"].append(self._warn_of_partial_success)
        session.max_redirects = 0  # The headers would go to an address that nobody configured.
        # As in the server's other calls, the proxy variables do not apply to an address on this machine.
        session.trust_env = not _is_loopback(collector.endpoint)
        self._inner = OTLPSpanExporter(
            endpoint=collector.endpoint,
            certificate_file=collector.ca_file or None,
            client_key_file=collector.key_file or None,
            client_certificate_file=collector.cert_file or None,
            headers=dict(collector.headers),
            session=session,
        )

    @override
    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        self._complaints.first = ""
        try:
            result = self._inner.export(spans)
        except OSError as error:  # such as a TLS file that is gone
            result = SpanExportResult.FAILURE
            self._complaints.first = str(error)
        was_failing = self.is_failing
        self.is_failing = result is not SpanExportResult.SUCCESS
        if self.is_failing and not was_failing:
            log.warning("cannot export traces", extra={"reason": self._complaints.first[:REASON_CHARACTERS_MAX]})
        elif was_failing and not self.is_failing:
            log.info("exporting traces again")
        return result

    @override
    def shutdown(self) -> None:
        self._inner.shutdown()  # type: ignore[no-untyped-call]  # the library lacks this annotation

    def _warn_of_partial_success(self, response: requests.Response, **_options: object) -> None:
        """Warn if the collector responds with 200, but rejects some spans or reports a problem. The library ignores that."""
        if response.status_code != 200 or time.monotonic() < self._quiet_until:
            return
        try:
            partial = ExportTraceServiceResponse.FromString(response.content).partial_success
        except DecodeError:
            return
        if partial.rejected_spans or partial.error_message:
            self._quiet_until = time.monotonic() + WARNING_PAUSE_SECONDS
            fields = {"rejected_spans": partial.rejected_spans, "reason": partial.error_message[:REASON_CHARACTERS_MAX]}
            log.warning("the collector reports a problem with spans", extra=fields)


class _Complaints(logging.Handler):
    """Keeps the first warning of the library's exporter, which has the cause of a failure."""

    first = ""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        if record.levelno >= logging.WARNING and record.name.startswith("opentelemetry.exporter"):
            self.first = self.first or record.getMessage()


def _batches(exporter: SpanExporter) -> BatchSpanProcessor:
    """Return the queue of spans. The `OTEL_BSP_` variables override this module's defaults."""
    # For an argument that is None, the library reads the variable itself.
    size = int(os.environ.get("OTEL_BSP_MAX_QUEUE_SIZE") or QUEUED_SPANS_MAX)
    return BatchSpanProcessor(
        exporter,
        max_queue_size=size,
        max_export_batch_size=min(size, int(os.environ.get("OTEL_BSP_MAX_EXPORT_BATCH_SIZE") or BATCH_SPANS_MAX)),
        schedule_delay_millis=None if os.environ.get("OTEL_BSP_SCHEDULE_DELAY") else BATCH_MILLISECONDS,
    )


def _check_files(collector: Collector) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    name = collector.ca_file  # the file that is being loaded, for the error
    try:
        if collector.ca_file:
            context.load_verify_locations(collector.ca_file)
        name = collector.cert_file
        if collector.cert_file:
            # With the empty password, an encrypted key fails instead of causing a prompt.
            context.load_cert_chain(collector.cert_file, collector.key_file or None, password="")
    except ssl.SSLError:
        raise ValueError(f"{name}: expected PEM; a client certificate needs its own key, without a password") from None
    except OSError as error:
        if name == collector.cert_file and collector.key_file:  # The error does not say which of the two files failed.
            name = f"{name} or {collector.key_file}"
        raise ValueError(f"{name}: {error.strerror}") from None


def _is_loopback(endpoint: str) -> bool:
    host = urlsplit(endpoint).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
