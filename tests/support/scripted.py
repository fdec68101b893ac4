"""An engine whose handlers do what a test says, and an observer that only takes notes."""

import inspect
from contextlib import contextmanager
from typing import Annotated

from msgspec import Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request.pipeline import call_handler
from conclave.core.request.request_audit import DeferredAudit
from conclave.sdk.engine import Engine, Response, operation
from conclave.sdk.fields.marks import ignored
from tests.clients import client
from tests.support.fakes import request_for

SMALL_BYTES = 10


class Fields(Struct):
    old: Annotated[bool, ignored("it is old")] = False


class Scripted(Engine):
    """Each handler returns `script(ctx)`, and adds its context to `calls`."""

    type = "scripted"

    def __init__(self):
        self.script = lambda _: Response({"a": 1})
        self.calls = []

    @operation("now", read=True, update=True)
    @operation("open", update=True, authenticated=False)
    @operation("small", update=True, body_bytes_max=SMALL_BYTES)
    @operation("watched", read=True, invalidated_by=("scripted/write",))
    @operation("kept", read=True, is_repeatable=True)
    def now(self, ctx):
        """Run it in an ordinary function."""
        self.calls.append(ctx)
        return self.script(ctx)

    @operation("later", update=True)
    @operation("open-later", update=True, authenticated=False)
    async def later(self, ctx):
        """Run it in a coroutine."""
        result = self.now(ctx)
        return await result if inspect.isawaitable(result) else result

    @operation("step", update=True)
    @operation("open-step", update=True, authenticated=False)
    async def step(self, ctx):
        """Run it in a coroutine's last step."""
        del ctx
        return self.now

    @operation("fields/{name}", update=Fields)
    def fields(self, ctx, name, body):
        """Take declared fields."""
        del name, body
        return self.now(ctx)


@contextmanager
def scripted_client(engine):
    """Yield the client of a vault that has the engine at `s/`, and as an auth method at `auth/s/`."""
    with client({"scripted": engine}) as vault:
        vault.fake.pipeline.methods["scripted"] = engine
        for path in ("s/", "auth/s/"):
            vault.run(vault.fake.mount(path, "scripted"))
        yield vault


def raising(error):
    def fail(*_):
        raise error

    return fail


def routed(vault, kind, path, fields=None, **more):
    """Return the plan, the request and the view with which the steps of the pipeline begin."""
    request = request_for(kind, path, fields, **({"token": vault.fake.root} | more))
    return vault.fake.pipeline.planner.route(request, vault.fake.view())


def prepared(vault, route):
    """Run a handler as the node's `Preparer` would. Return the response, and the login that the leader must check."""
    preparer, pipeline = vault.fake.vault.writes.preparer, vault.fake.pipeline
    context = RequestContext(*route, pipeline.authorize(*route, DeferredAudit()), preparer._runtime)
    return pipeline.run_handler(context, preparer._preparation), preparer._preparation.lockouts.checked


class Onlooker:
    """The part of an `Observer` that the pipeline calls."""

    def __init__(self, *, is_sampled=True):
        self.is_sampled = is_sampled
        self.seen = []

    def is_recording(self, _request):
        return self.is_sampled

    def authorize(self, _plan, _request, check):
        self.seen.append("authorize")
        return check()

    def call_handler(self, *arguments):
        self.seen.append("handler")
        return call_handler(*arguments)
