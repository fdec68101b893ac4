"""The settings of the API client: the server, the credentials, TLS and limits. `cli/settings.py` fills them from flags."""

import re
from typing import Final, NamedTuple

TIMEOUT_SECONDS: Final = 60.0
"""Time limit of one request, unless BAO_CLIENT_TIMEOUT sets another."""
NO_APPROVAL: Final = ("X-Conclave-No-Approval", "true")
"""With this header, a request that needs an approval is denied instead of stored."""
APPROVAL_REASON: Final = "X-Conclave-Approval-Reason"
"""This header tells approvers why a request is wanted: UTF-8, percent-encoded."""


class Settings(NamedTuple):
    """The client's settings for every request.

    Attributes:
        address: http://host:port, https://host:port or unix:///path/to/socket.
        namespace: with a trailing slash, or "".
        wrap_ttl: a duration in Go's form, or "".
        mfa: the credentials for the header `X-Vault-Mfa`.
        unlock_key: for a locked namespace.
        headers: additional headers, sent unchanged.
        ca_cert, ca_cert_text, ca_path: the trusted CAs as a file, as PEM text, or as a directory. The first one set counts.
        client_cert, client_key: the files of the client's own certificate and key.
        retries_max: number of repetitions after a response that allows them.
        timeout_seconds: for each step of a request; None for no limit.
        show: "" to send requests. "curl" or "policy" raises `OutputOnly` instead, with the curl command for the request or
            the policy that it needs (`dry_run.py`).
        token_flag: that curl command gets its token from `conclave print token`, with this flag.
        server: the name under which the user has saved this server (`named_servers.py`), or "". With a name, nothing may be
            sent to another address.
        proxy_variables: the environment's variables about HTTP proxies.
        approval_reason: for the header `APPROVAL_REASON`.
    """

    address: str = "https://127.0.0.1:8200"
    token: str = ""
    namespace: str = ""
    wrap_ttl: str = ""
    mfa: tuple[str, ...] = ()
    unlock_key: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    ca_cert: str = ""
    ca_cert_text: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    tls_server_name: str = ""
    is_tls_checked: bool = True
    are_redirects_followed: bool = True
    retries_max: int = 0
    timeout_seconds: float | None = TIMEOUT_SECONDS
    show: str = ""
    token_flag: str = ""
    server: str = ""
    proxy_variables: tuple[tuple[str, str], ...] = ()
    approval_reason: str = ""

    @property
    def shown_address(self) -> str:
        """The address for messages: `https://me:***@host` for `https://me:password@host`. The password is not sent either."""
        return re.sub(r"^(\w+://[^/@:]*):[^/@]*@", r"\1:***@", self.address)

    @property
    def destination(self) -> str:
        """Where requests go, for messages: `staging (https://vault.example:8200), namespace shop/`."""
        server = f"{self.server} ({self.shown_address})" if self.server else self.shown_address
        return f"{server}, namespace {self.namespace}" if self.namespace else server
