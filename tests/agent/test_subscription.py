"""What a subscription asks for, and what it reports after a gap. The test moves its clock."""

import json
import logging
import time
from types import SimpleNamespace

import pytest

from conclave.agent.mounts import Subject
from conclave.agent.subscription import Subscription
from tests.agent.stand import upstream

A, B = Subject(("secret/+/a",)), Subject(("secret/+/b",))
EVENT = {
    "event_type": "kv-v2/data-write",
    "event": {"metadata": {"path": "secret/data/a"}},
    "plugin_info": {"mount_path": "secret/"},
}
STREAM = 200, f"id: 1\n\nid: 2\ndata: {json.dumps({'data': EVENT})}\n\n".encode(), {"Content-Type": "text/event-stream"}
DENIED = 403, {"errors": ["permission denied"]}


class World:
    """A subscription, and a server whose streams end at once."""

    def __init__(self, stub):
        self.now, self.gaps, self.changes, self.requests = 0.0, [], [], []
        self.response, self.readable = STREAM, ("*", "kv*")
        self.auth = SimpleNamespace(token="first", followers=[])
        self.events = Subscription(upstream(stub.address), self.auth, ("*", "kv*"))
        self.events.followers.append(self.changes.append)
        self.events.gap_followers.append(self.gaps.append)
        self.events.watch([A])
        stub.respond = self._respond

    def step(self):
        self.now = self.events.step()

    def _respond(self, asked):
        if asked.path != "/v1/sys/capabilities-self":
            self.requests.append((asked.path.rpartition("/")[2], asked.headers.get("last-event-id")))
            return self.response
        if self.readable is None:
            return DENIED
        return 200, {"data": {f"sys/events/subscribe/{each}": ["read"] for each in self.readable}}


@pytest.fixture
def world(stub, monkeypatch, caplog):
    made = World(stub)
    monkeypatch.setattr(time, "time", lambda: made.now)
    caplog.set_level(logging.INFO)
    return made


def test_a_new_stream_continues_the_last_and_only_new_subjects_have_a_gap(world):
    world.step()
    world.step()
    world.events.watch([A, B])
    world.step()

    assert world.requests == [("*", None), ("*", "2"), ("*", "2")]
    assert world.gaps == [{A}, {B}]
    assert world.changes[0][:3] == ("kv-v2/data-write", "secret/+/a", {"path": "secret/data/a"})


def test_everything_has_a_gap_after_a_new_token_or_an_expired_cursor(world):
    world.step()
    world.auth.token = "second"
    world.step()
    world.response = 410, {"errors": ["the cursor is too old"]}
    world.step()
    world.response = STREAM
    world.step()

    assert [cursor for _, cursor in world.requests] == [None, None, "2", None]
    assert world.gaps == [{A}] * 3


def test_a_token_with_vaults_policy_gets_the_events_of_secrets(world):
    world.readable = ("kv*",)
    world.step()

    assert world.requests == [("kv*", None)]


@pytest.mark.parametrize(
    ("readable", "response", "requests", "reason"),
    [
        ((), DENIED, 0, "needs the capability"),
        (None, DENIED, 2, "needs the capability"),
        (("*",), (404, {"errors": []}), 12, "does not offer"),
        (("*",), (200, {"data": {}}), 12, "does not offer"),
        (("*",), (200, b'data: {"data": [1]}\n\n', STREAM[2]), 12, "unknown format"),
    ],
)
def test_an_hour_without_events_has_one_notice_and_few_requests(world, caplog, readable, response, requests, reason):
    world.readable, world.response = readable, response
    while world.now < 3600:
        world.step()

    notices = [record.reason for record in caplog.records if record.message.startswith("polling")]
    assert len(world.requests) == requests
    assert [reason in each for each in notices] == [True]


def test_an_event_that_a_follower_cannot_read_does_not_end_the_agent(world, caplog):
    world.events.followers.append(lambda change: change.metadata["absent"])
    world.step()

    assert "an event has an unknown format" in str([vars(record) for record in caplog.records])
