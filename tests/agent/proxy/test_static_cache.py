"""When a key/value secret is served from the cache."""

import time
from types import SimpleNamespace

import pytest

from conclave.agent import config
from conclave.agent.metrics import Metrics
from conclave.agent.proxy.static_cache import StaticCache
from conclave.agent.subscription import Subscription
from conclave.agent.upstream import Request
from conclave.client.events import Change
from conclave.core.request.namespace_routing import NAMESPACE_LOCKED
from conclave.core.state.namespace_view import NAMESPACE_SEALED
from tests.agent.stand import upstream

PATH = "secret/data/app"


class World:
    """A cache with a live subscription, and a server."""

    def __init__(self, stub):
        self.now, self.status, self.during_read = 0.0, 200, lambda: None
        self.limits, self.capabilities = {"ttl": None, "num_uses": 0}, ["subscribe"]
        self.content = {"data": {"data": {}}}
        self._upstream = upstream(stub.address)
        stub.respond = self._respond
        self.start()

    def start(self, **settings):
        self.events = Subscription(self._upstream, SimpleNamespace(token="own", followers=[]), ["kv*"])
        self.events.is_live = True
        self.cache = StaticCache(
            config.Cache(**settings), self._upstream, self._upstream.send, self.events, Metrics("")
        )

    def send(self, path=PATH, token="app", method="GET"):
        reply = self.cache.send(Request(method, f"/v1/{path}", {"x-vault-token": token}))
        return dict(reply.headers).get("X-Cache", reply.status)

    def change(self, name="secret/+/app"):
        self.events.followers[0](Change("kv-v2/data-write", name, {}))

    def _respond(self, asked):
        if "/ui/mounts/" in asked.path:
            return 200, {"data": {"type": "kv", "path": "secret/", "options": {"version": "2"}}}
        if asked.path.endswith("/ui/token"):
            return 200, {"data": self.limits}
        if asked.path.endswith("/capabilities-self"):
            return 200, {"data": dict.fromkeys(asked.body["paths"], self.capabilities)}
        self.during_read()
        return self.status, {"mount_type": "kv", **self.content}


@pytest.fixture
def world(stub, monkeypatch):
    made = World(stub)
    monkeypatch.setattr(time, "time", lambda: made.now)
    return made


def test_a_secret_is_served_only_to_its_reader_until_its_event(world):
    assert [world.send(), world.send(), world.send(token="other")] == [200, "HIT", 200]
    world.change("secret/+/another")
    assert world.send() == "HIT"
    world.change()
    assert world.send() == 200


def test_a_response_that_an_event_has_overtaken_is_not_cached(world):
    world.during_read = world.change

    assert [world.send(), world.send()] == [200, 200]


@pytest.mark.parametrize("path", ["secret/destroy/app", "auth/token/revoke", "sys/policies/acl/shop"])
def test_a_write_through_the_proxy_evicts_at_once(world, path):
    assert [world.send(), world.send(path, method="PUT"), world.send()] == [200, 200, 200]


@pytest.mark.parametrize(
    "arrange",
    [
        lambda world: setattr(world.events, "is_live", False),
        lambda world: world.capabilities.clear(),
        lambda world: world.limits.update(num_uses=5),
        lambda world: world.limits.update(ttl=1),
    ],
)
def test_nothing_is_served_without_events_or_beyond_the_limits_of_the_token(world, arrange):
    arrange(world)

    assert [world.send(), world.send()] == [200, 200]


@pytest.mark.parametrize("path", ["secret/metadata/app", "secret/data/app?list=true"])
def test_only_values_are_cached(world, path):
    assert [world.send(path), world.send(path)] == [200, 200]


def test_a_request_that_is_held_for_approval_is_not_cached(world):
    world.content = {"wrap_info": {"token": "t"}}

    assert [world.send(), world.send()] == [200, 200]


def test_a_new_guard_evicts_as_soon_as_a_denial(world):
    world.send()
    world.now, world.content = 11, {"wrap_info": {"token": "t"}}
    assert world.send() == 200
    world.status = 503
    assert world.send() == 503


def test_a_denial_after_the_refresh_interval_evicts(world):
    world.send()
    world.now, world.status = 11, 403
    assert world.send() == 403
    world.status = 503
    assert world.send() == 503


@pytest.mark.parametrize(
    ("behavior", "now", "verdict"), [("optimistic", 300, "HIT"), ("optimistic", 311, 503), ("pessimistic", 11, 503)]
)
def test_an_outage_is_bridged_for_a_while(world, behavior, now, verdict):
    world.start(refresh_behavior=behavior)
    world.send()
    world.now, world.status = now, 503

    assert world.send() == verdict


@pytest.mark.parametrize("message", [NAMESPACE_LOCKED, NAMESPACE_SEALED])
def test_a_closed_namespace_is_no_outage(world, message):
    world.send()
    world.now, world.status, world.content = 11, 503, {"errors": [message]}

    assert world.send() == 503
