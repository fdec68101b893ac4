"""Keeps clients from logging in with the agent's own certificate.

Forwarded requests present the client certificate of the `vault` block. If auto-auth logs in with the same one, a client could
get a token with the agent's rights, without any credential: at any mount that trusts it, or through the web interface.

So there are two upstreams. `certified` presents the certificate as usual, and gets the API requests that cannot be a login
with it. Possible logins and the pages of the web interface use `anonymous`. In each of its TLS handshakes, the server must
agree to hide the certificate from auth methods. Otherwise the agent connects again without the certificate. The agreement
belongs to the connection, so nothing in a client's request can undo it. A login at auto-auth's own mount is rejected
outright.
"""

import re
from contextlib import suppress
from pathlib import Path
from typing import override
from urllib.parse import unquote

from conclave.agent.config import Cert, Config
from conclave.agent.proxy.api_proxy import rejection
from conclave.agent.upstream import Request, Upstream
from conclave.client.connection import Reply
from conclave.client.errors import NoResponse, Rejected
from conclave.formats.pem import certificates
from conclave.formats.text import TextError


def guarded(config: Config, certified: Upstream, anonymous: Upstream) -> Upstream:
    """Return the upstream for the requests of clients: plain `certified`, unless auto-auth logs in with its certificate."""
    file = certified.settings.client_cert
    if not (file and config.auto_auth):
        return certified
    login = config.auto_auth.method.config
    if not isinstance(login, Cert):
        return certified
    # Without TLS, the files need not exist. If one cannot be read, the certificates count as the same.
    with suppress(OSError, TextError):
        login_certificate = _first_certificate(login.client_cert or file)
        if login_certificate != _first_certificate(file):
            return certified
    return _Guarded(certified, anonymous, config.auto_auth.method.mount_path.strip("/") or "auth/cert")


def _first_certificate(file: str) -> str:
    chain = certificates(Path(file).read_bytes(), file)
    return chain.partition("-----END")[0]


class _Guarded(Upstream):
    """Sends logins and pages through `anonymous`, whose certificate cannot log in. `mount` is that of auto-auth."""

    def __init__(self, certified: Upstream, anonymous: Upstream, mount: str) -> None:
        super().__init__(certified.trust)
        self._certified = certified
        self._anonymous = anonymous
        self._own_login = _normal(f"{mount}/login")

    @override
    def send(self, request: Request, timeout_seconds: float = 0) -> Reply:
        # Where a request goes; the first row that fits applies:
        #
        #     an API request that cannot be a certificate login           `certified`
        #     an API request that the server places in a secrets engine   `certified`
        #     a login at auto-auth's own mount                            rejected
        #     any other possible login, a page, or a path with `..`       `anonymous`
        #
        # `target` is the path as it was sent. `path` is the normal form of the namespace and the target together: the
        # namespace "team" and "/v1/auth/Cert//login" give "/team/auth/cert/login/".
        target = request.target.partition("?")[0]
        path = _normal(f"{request.headers.get('x-vault-namespace', '')}/{target.removeprefix('/v1/')}")
        is_api = target.startswith("/v1/") and "/../" not in path  # Redirects and proxies resolve `..`.
        looks_like_login = "/login/" in path.partition("/auth/")[2] and request.method not in ("GET", "LIST")
        # A login with a certificate ends in `login`, so auth/userpass/login/alice is harmless. The pattern accepts a path
        # without escapes or unusual characters, whose last segment does not start with `login`.
        has_harmless_end = re.fullmatch(r"(?ai)[\w/@.-]*/(?!login)\w[\w@.-]*", target)
        is_own_login = path.endswith(self._own_login)
        may_be_certificate_login = is_own_login or (looks_like_login and not has_harmless_end)
        if is_api and (not may_be_certificate_login or self._is_in_secrets_engine(target, request.headers)):
            return self._certified.send(request, timeout_seconds)
        if is_own_login:
            return rejection(403, "this login would use the certificate of auto-auth; set use_auto_auth_token instead")
        try:
            return self._anonymous.send(request, timeout_seconds)
        except NoResponse as error:
            error.args = (
                f"{error}; if the server requires a client certificate, upgrade it or give auto-auth its own",
            )
            raise

    def _is_in_secrets_engine(self, target: str, headers: dict[str, str]) -> bool:
        """Tell whether a path that looks like a login belongs to a secrets engine.

        In `a/auth/b/login`, `a` may be a secrets engine or a namespace. So this asks the server, with the client's token.
        It asks only about paths of plain segments (no `..`, no `//`) that do not start with `auth/`.
        """
        token = headers.get("x-vault-token")
        namespace = headers.get("x-vault-namespace", "")
        if not (token and re.fullmatch(r"/v1(?!/auth/)(/\.?[\w@-][\w@.:+= -]*)+/?", unquote(target))):
            return False
        # The server describes the mount that the path belongs to. The accessor of an auth method starts with "auth_".
        path = "sys/internal/ui/mounts" + target.removeprefix("/v1")
        try:
            mount = self._certified.call("GET", path, token, namespace=namespace).get("data") or {}
        except Rejected:
            return False
        return mount.get("type") not in (None, "cert") and not mount.get("accessor", "").startswith("auth_")


def _normal(path: str) -> str:
    """Return one form for the spellings of a path: "auth//Cert/%6Cogin" becomes "/auth/cert/login/"."""
    decoded = unquote(unquote(path))  # A redirect may decode the path once, and the server then decodes it again.
    segments = re.findall(r"[^/\\#?;\s]+", decoded.lower())
    return "/" + "".join(f"{each}/" for each in segments)
