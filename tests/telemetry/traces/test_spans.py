import asyncio
import logging

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from conclave.telemetry.traces import spans
from conclave.telemetry.traces.sampling import BURST_SECONDS, LimitedSampler

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"


class Recorder:
    def __init__(self, ratio=1.0, rate=1, *, follows_clients=True):
        self.now, self.exporter = 0.0, InMemorySpanExporter()
        sampler = LimitedSampler(ratio, rate, lambda: self.now, follows_clients=follows_clients)
        provider = TracerProvider(sampler, shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = provider.get_tracer("test")

    def begin(self, flags="", *, is_from_client=True):
        parent = spans.parent_in(f"00-{TRACE}-{PARENT}-{flags}", is_from_client=is_from_client)
        return spans.begin(self.tracer, "request", spans.SpanKind.SERVER, parent, "id-1")


@pytest.mark.parametrize(
    "header",
    [
        "",
        f"00-{TRACE}-{PARENT}",
        f"00-{TRACE}-{PARENT}-01-more",
        f"00-{TRACE}-{PARENT}-01\n",
        f"ff-{TRACE}-{PARENT}-01",
        f"00-{TRACE.upper()}-{PARENT}-01",
        f"00-{'0' * 32}-{PARENT}-01",
        f"00-{TRACE}-{'0' * 16}-01",
    ],
)
def test_a_malformed_header_names_no_parent(header):
    assert spans.parent_in(header, is_from_client=True) is None


def test_a_later_version_may_have_more_fields():
    assert spans.parent_in(f"01-{TRACE}-{PARENT}-03-more", is_from_client=True).trace_id == int(TRACE, 16)


@pytest.mark.parametrize(
    ("ratio", "follows", "flags", "is_recorded"),
    [
        (0, True, "01", True),
        (1, True, "00", False),
        (0, False, "01", False),
        (1, False, "00", True),
        (0, True, "", False),
    ],
)
def test_the_flag_of_a_client_counts_only_if_clients_are_followed(ratio, follows, flags, is_recorded):
    assert Recorder(ratio, follows_clients=follows).begin(flags).is_recorded is is_recorded


def test_clients_cannot_exceed_the_rate():
    recorder = Recorder(rate=2)
    at_once = sum(recorder.begin("01").is_recorded for _ in range(50))
    recorder.now += 1

    assert (at_once, sum(recorder.begin("01").is_recorded for _ in range(50))) == (2 * BURST_SECONDS, 2)


def test_the_decision_of_another_node_is_followed():
    recorder = Recorder(0, follows_clients=False)

    assert all(recorder.begin("01", is_from_client=False).is_recorded for _ in range(50))


def test_a_request_has_a_limited_number_of_spans():
    root = Recorder().begin()

    assert sum(root.child("call").is_recorded for _ in range(200)) == spans.CHILDREN_MAX


def test_log_lines_get_the_ids_only_while_the_request_is_open():
    root, during, after = Recorder().begin("00"), logging.makeLogRecord({}), logging.makeLogRecord({})
    with root.entered():
        spans.add_ids(during)
        root.end()
        spans.add_ids(after)

    assert (during.request_id, during.trace_id) == ("id-1", TRACE)
    assert not hasattr(after, "request_id")


def test_a_cancellation_reaches_the_coroutine_within_its_span():
    root, seen = Recorder().begin(), []

    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            seen.append(spans.current())

    async def main():
        async with asyncio.timeout(0):
            await spans.Within(root, work(), lambda error: seen.append(type(error)))

    with pytest.raises(TimeoutError):
        asyncio.run(main())

    assert seen == [root, asyncio.CancelledError]
