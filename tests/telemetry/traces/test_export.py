import asyncio

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse
from opentelemetry.sdk.trace.sampling import ALWAYS_ON

from conclave.server import traces
from conclave.telemetry.traces import export
from tests.support.receivers import receiving, response


def partial_success(**fields):
    return ExportTraceServiceResponse(partial_success=fields).SerializeToString()


@pytest.fixture
def send_two_spans(monkeypatch):
    monkeypatch.setattr(export, "STOP_SECONDS_MAX", 60)

    def send(body=b""):
        with receiving() as collector:
            collector.response = response(200, body=body)
            running = export.Export(export.Collector(collector.url, {}), ALWAYS_ON, "", {})
            for name in "ab":
                running.tracer.start_span(name).end()
            asyncio.run(running.stop())
            return collector.requests

    return send


@pytest.mark.parametrize(
    ("body", "reasons"),
    [
        (partial_success(rejected_spans=1, error_message="too old"), ["too old"]),
        (partial_success(rejected_spans=1), [""]),
        (partial_success(error_message="deprecated"), ["deprecated"]),
        (partial_success(), []),
        (b"{}", []),
    ],
)
def test_a_partial_success_is_logged_once(send_two_spans, monkeypatch, caplog, body, reasons):
    monkeypatch.setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "1")

    assert len(send_two_spans(body)) == 2
    assert [record.reason for record in caplog.records] == reasons


def test_invalid_numbers_in_variables_are_ignored_with_a_warning(send_two_spans, monkeypatch, caplog):
    invalid = {"OTEL_BSP_SCHEDULE_DELAY": "-1", "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT": "many"}
    for name, value in (invalid | {"OTEL_BSP_MAX_QUEUE_SIZE": "100"}).items():
        monkeypatch.setenv(name, value)

    traces.load()

    assert send_two_spans()
    assert {record.variable for record in caplog.records} == invalid.keys()
