"""The web interface of a vault in memory, for tests that need an engine of their own, or many pages."""

from contextlib import contextmanager
from html.parser import HTMLParser

import httpx

from conclave.api.app import Endpoint
from conclave.api.listener_context import Caller, ListenerContext
from conclave.api.protocol.head import Headers
from conclave.telemetry.metrics import Metrics
from tests.support.ui import Person


class InMemory(httpx.BaseTransport):
    def __init__(self, vault):
        self._vault = vault
        served = vault.fake.vault
        self._endpoint = Endpoint(ListenerContext(served, Metrics(), rules=served.http_rules, has_ui=True))

    def handle_request(self, request):
        return self._vault.run(self._response(request))

    async def _response(self, request):
        response = await httpx.ASGITransport(self._application).handle_async_request(request)
        return httpx.Response(response.status_code, headers=response.headers, content=await response.aread())

    async def _application(self, scope, receive, send):
        headers = Headers(b"", {}, 0, is_last=False, is_old=False, expects_continue=False, has_repeats=False)
        caller = Caller(("127.0.0.1", 50000), (), headers, None, has_tls=False)
        await self._endpoint({**scope, "state": {"caller": caller}}, receive, send)


@contextmanager
def signed_in(vault, token=""):
    """Yield a person who uses the pages of a `tests.clients.Client`; by default with the root token."""
    with Person("http://127.0.0.1", InMemory(vault)) as person:
        assert person.sign_in(token or vault.fake.root).status_code == 200
        yield person


class Inputs(HTMLParser):
    """What a browser would submit from the forms in a page's main part, and the addresses that the part leads to."""

    def __init__(self, response):
        super().__init__()
        self.values, self.addresses = {}, []
        self._select = self._textarea = None
        self.feed(response.text.partition("<main")[2])

    def handle_starttag(self, tag, attrs):
        given = dict(attrs)
        name = given.get("name")
        if tag == "a":
            self.addresses.append(given["href"])
        elif tag == "input" and (given.get("type") != "checkbox" or "checked" in given):
            self.values[name] = given.get("value", "on").replace("\n", "")
        elif tag == "select":
            self._select = name
        elif tag == "textarea":
            self._textarea = name
        elif tag == "option" and self._select == "page":
            self.addresses += filter(None, [given["value"]])
        elif tag == "datalist":
            self._select = None
        elif tag == "option" and self._select and ("selected" in given or self._select not in self.values):
            self.values[self._select] = given["value"]

    def handle_data(self, data):
        if self._textarea:
            self.values[self._textarea], self._textarea = data.removeprefix("\n"), None


def submit(person, page, changes=None, **more):
    """Submit the only form of a page with some controls changed; None clears a checkbox."""
    values = Inputs(page).values | {f"field.{name}": value for name, value in (changes or {}).items()} | more
    return person.post(page.url, data={name: value for name, value in values.items() if value is not None})
