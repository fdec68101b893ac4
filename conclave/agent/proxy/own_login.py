"""Keeps clients from logging in with the agent's own certificate.

Forwarded requests present the client certificate of the `vault` block. If auto-auth logs in with the same one, a client could
get a token with the agent's rights, without any credential: at any mount that trusts it, or through the web interface.
"""

import filecmp
import re
from contextlib import suppress
from urllib.parse import unquote

from typing_extensions import override

from conclave.agent.config import Cert, Config
from conclave.agent.proxy.api_proxy import rejection
from conclave.agent.upstream import Request, Upstream
from conclave.client.connection import Reply


def guarded(config: Config, certified: Upstream, anonymous: Upstream) -> Upstream:
    """Return the upstream for the requests of clients."""
    file = certified.settings.client_cert
    if not (file and config.auto_auth and isinstance(own := config.auto_auth.method.config, Cert)):
        return certified
    with suppress(OSError):  # Without TLS, the files need not exist.
        if not filecmp.cmp(own.client_cert or file, file, shallow=False):
            return certified
    return _Guarded(certified, anonymous, config.auto_auth.method.mount_path.strip("/") or "auth/cert")


class _Guarded(Upstream):
    """Sends logins and pages through `anonymous`, which has no certificate. `mount` is that of auto-auth."""

    def __init__(self, certified: Upstream, anonymous: Upstream, mount: str) -> None:
        super().__init__(certified.trust)
        self._certified = certified
        self._anonymous = anonymous
        self._own_login = _normal(f"{mount}/login")

    @override
    def send(self, request: Request, timeout_seconds: float = 0) -> Reply:
        target = request.target.partition("?")[0]
        path = _normal(f"{request.headers.get('x-vault-namespace', '')}/{target.removeprefix('/v1/')}")
        if path.endswith(self._own_login):
            return rejection(403, "this login would use the certificate of auto-auth; set use_auto_auth_token instead")
        is_api = target.startswith("/v1/") and "/../" not in path  # Redirects and proxies resolve `..`.
        is_login = "/login/" in path.partition("/auth/")[2] and request.method not in ("GET", "LIST")
        return (self._certified if is_api and not is_login else self._anonymous).send(request, timeout_seconds)


def _normal(path: str) -> str:
    """Return a path between slashes. It is decoded twice, because a redirect may decode it once."""
    return "/" + "".join(f"{each}/" for each in re.findall(r"[^/\\#?;\s]+", unquote(unquote(path)).lower()))
