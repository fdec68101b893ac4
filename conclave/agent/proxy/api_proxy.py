"""Handles the requests that applications send to the agent's listeners.

The agent serves three endpoints itself, below `/agent/v1/` or `/proxy/v1/`: `metrics`, `quit` and `cache-clear`. It forwards
all other requests to the server, through its caches. On the way, it may add its own token, which auto-auth has obtained,
and its namespace.
"""

import json
import logging
import reprlib
import threading
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import parse_qs

from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.config import Config, Listener
from conclave.agent.errors import is_denial
from conclave.agent.metrics import Metrics
from conclave.agent.proxy.cache import Cache
from conclave.agent.proxy.static_cache import StaticCache
from conclave.agent.upstream import Request, Upstream
from conclave.client.connection import Reply
from conclave.client.errors import CommandError, Intercepted
from conclave.client.responses import json_object

log = logging.getLogger(__name__)

LOGIN_WAIT_SECONDS_MAX: Final = 5.0
"""How long a request waits for the first login: applications start together with their agent."""
_JSON: Final = (("Content-Type", "application/json"),)


def rejection(status: int, *messages: str) -> Reply:
    """Return an error in Vault's format."""
    return Reply(status, _JSON, json.dumps({"errors": messages}, separators=(",", ":")).encode() + b"\n")


class ApiProxy:
    """The handler of all listeners; `name` is "agent" or "proxy", and `quit_` stops the process."""

    def __init__(
        self,
        name: str,
        config: Config,
        upstream: Upstream,
        auth: AutoAuth | None,
        cache: Cache | None,
        static_cache: StaticCache | None,
        metrics: Metrics,
        quit_: Callable[[], object],
    ) -> None:
        self._prefix = f"/{name}/v1/"
        # Which requests get the agent's token: all ("force"), those without a token ("true"), or none ("false").
        self._auto_auth_mode = config.auto_auth_mode
        prepends = config.api_proxy and config.api_proxy.prepend_configured_namespace
        self._namespace = upstream.settings.namespace if prepends else ""
        # A request passes these in this order, as far as they exist. Each cache passes on what it cannot serve.
        self._send = (static_cache or cache or upstream).send
        self._auth = auth
        self._cache = cache
        self._static_cache = static_cache
        self._metrics = metrics
        self._quit = quit_
        self._has_token = threading.Event()
        if auth:
            auth.followers.append(self._has_token.set)

    def respond(self, listener: Listener, request: Request) -> Reply:
        """Handle a request that arrived at a listener."""
        path, _, query = request.target.partition("?")
        endpoint = path.removeprefix(self._prefix)
        if endpoint == "metrics":  # Scrapers send no header, and change nothing.
            return self._metrics_reply(request, query) if request.method == "GET" else rejection(405)
        if listener.require_request_header and request.headers.get("x-vault-request") != "true":
            return rejection(412, 'missing "X-Vault-Request" header')
        if listener.role == "metrics_only" or (endpoint == "quit" and not listener.agent_api.enable_quit):
            return rejection(404)
        if endpoint == "quit":
            if request.method != "POST":
                return rejection(405)
            self._quit()
            return Reply(200)
        if endpoint == "cache-clear":
            return self._clear(request) if request.method in ("PUT", "POST") else rejection(405)
        return self._forward(request)

    def _metrics_reply(self, request: Request, query: str) -> Reply:
        is_scraper = any(word in request.headers.get("accept", "") for word in ("prometheus", "openmetrics"))
        form = parse_qs(query).get("format", ["prometheus" if is_scraper else "json"])[0]
        if form == "prometheus":
            return Reply(200, (("Content-Type", "text/plain; version=0.0.4"),), self._metrics.prometheus().encode())
        if form == "json":
            return Reply(200, _JSON, json.dumps(self._metrics.summary()).encode())
        return rejection(400, "format must be json or prometheus")

    def _clear(self, request: Request) -> Reply:
        fields = json_object(request.body)
        try:
            if self._cache:
                kind, value, namespace = (_text(fields.get(name) or "") for name in ("type", "value", "namespace"))
                self._cache.clear(kind, value, namespace)
        except CommandError as error:
            return rejection(400, str(error))
        if self._static_cache:
            self._static_cache.clear()
        return Reply(200)

    def _forward(self, request: Request) -> Reply:
        headers = dict(request.headers)
        token = _token_in(headers)
        uses_own_token = self._auto_auth_mode == "force" or (self._auto_auth_mode == "true" and not token)
        if self._auth and uses_own_token:
            if not self._has_token.wait(LOGIN_WAIT_SECONDS_MAX):
                return rejection(503, "auto-auth has not logged in yet")
            token = self._auth.token
        if token:
            headers["x-vault-token"] = token
        if self._namespace:
            # With "team/" configured, a request for "app" goes to "team/app". One for "team" itself stays as it is.
            inner = headers.get("x-vault-namespace", "").strip("/")
            if inner + "/" != self._namespace:
                headers["x-vault-namespace"] = self._namespace + inner
        reply = self._reply_of_server(request._replace(headers=headers, may_be_raw=True))
        if self._auth and token and reply.status == 403:
            self._auth.report_denied(token)  # This ignores any token but the agent's own.
        if uses_own_token and token.encode() in reply.body:
            return _without_token(reply, token)
        return reply

    def _reply_of_server(self, request: Request) -> Reply:
        """Send a request, and count its outcome. A failure becomes an error response."""
        try:
            reply = self._send(request)
        except CommandError as error:
            self._metrics.count("proxy.error")
            log.warning("cannot forward a request", extra={"reason": str(error)})
            status = error.status if isinstance(error, Intercepted) else 500
            return rejection(403 if is_denial(error) else status, f"failed to get the response: {error}")
        self._metrics.count("proxy.success" if reply.status < 400 else "proxy.client_error")
        return reply


def _token_in(headers: Mapping[str, str]) -> str:
    """Return the application's own token; "" if it sends none."""
    if token := headers.get("x-vault-token", ""):
        return token
    authorization = headers.get("authorization", "")
    if authorization.startswith("Bearer "):
        return authorization.removeprefix("Bearer ").strip()
    return ""


def _text(value: object) -> str:
    """Return a field of `cache-clear` as text."""
    # A list or an object matches no entry of the cache, so an abridged text is enough. `str` of a deeply nested one would
    # take seconds, or overflow the stack.
    return reprlib.repr(value) if isinstance(value, list | dict) else str(value)


def _without_token(reply: Reply, token: str) -> Reply:
    """Remove the agent's token and its accessor from the responses of lookup-self and renew-self."""
    response = json_object(reply.body)
    data = response.get("data") or {}
    auth = response.get("auth") or {}
    if data.get("id") == token and "accessor" in data:
        del data["id"], data["accessor"]
    elif auth.get("client_token") == token:
        auth.update(client_token="", accessor="")
    else:
        return reply
    return reply._replace(body=json.dumps(response, separators=(",", ":")).encode() + b"\n")
