"""The ACL APIs of Consul and Nomad, which share their conventions: a token in a header, errors as plain text, a bootstrap.

The engines `consul` and `nomad` create and delete tokens through this client. A *bootstrap* starts the ACL system of a new
server, and yields its first *management token*, which may do everything.

Rules it enforces:

* The node's environment (`CONSUL_HTTP_TOKEN`, `NOMAD_ADDR` …), files and sockets are never used.
* A creation is repeated only if it was throttled, so no call creates two tokens.
* Messages have the words of the products' Go clients, and no token that was sent.

Source: Consul's "ACL HTTP API"; Nomad's "ACL Tokens HTTP API".
"""

from contextlib import aclosing
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.formats import pem
from conclave.formats.client_tls import Tls, TlsError, tls_context
from conclave.formats.text import TextError, clean_value, printable
from conclave.sdk.connectors.http_client import REASON_CHARACTERS_MAX, HttpClient, HttpSettings, Reply, check_address
from conclave.sdk.connectors.retries import is_throttled, with_default_retries
from conclave.sdk.crypto import new_uuid
from conclave.sdk.engine import MountContext
from conclave.sdk.errors import InvalidRequest, Unavailable

type Id = Annotated[str, Meta(min_length=1, max_length=256)]
"""An accessor or a secret in a response."""

BOOTSTRAP_PATH: Final = "config/bootstrap"
_OUTAGES: Final = frozenset({429, 502, 503, 504})
_NO_LEADER: Final = (b"No cluster leader", b"leadership lost")
"""In responses with status 500, which both products also use for invalid requests."""


class Access(Struct, frozen=True, array_like=True):
    """How a server is reached, as it is stored. New fields come last, with defaults."""

    url: str
    token: str = ""
    ca_cert: str = ""
    client_cert: str = ""
    client_key: str = ""

    def __repr__(self) -> str:
        return "Access()"


class _Bootstrap(Struct, frozen=True, array_like=True):
    """The management token that a server was asked to start with."""

    url: str
    secret: str


class _Secret(Struct):
    SecretID: Id


def checked_access(access: Access) -> Access:
    """Return the settings without the spaces around a pasted token.

    Raises:
        InvalidRequest: one of them cannot be used.
    """
    token = clean_value(access.token)
    if not (token.isascii() and token.isprintable()):
        raise InvalidRequest("token has characters that HTTP does not allow")
    if bool(access.client_cert) != bool(access.client_key):
        raise InvalidRequest("client_cert and client_key must be set together")
    checked = Access(check_address(access.url, "address"), token, access.ca_cert, access.client_cert, access.client_key)
    settings = _http_settings(checked)
    authorities = settings.authorities_pem or None
    certificate = settings.certificate_pem or None
    try:
        tls_context(Tls(checks_chain=bool(authorities), authorities=authorities, certificate=certificate))
    except TlsError as error:
        raise InvalidRequest(str(error)) from None
    return checked


def storable_access(ctx: MountContext, access: Access, stored: Access | None) -> Access:
    """Like `checked_access`, but unusable certificates only give a warning, because Vault stores them, too.

    But if the `stored` settings have usable certificates, unusable ones are rejected: revoking leases needs the usable ones.
    """
    plain = checked_access(Access(access.url, access.token))
    try:
        return checked_access(access)
    except InvalidRequest as error:
        if stored is not None and _has_usable_certificates(stored):
            raise
        ctx.warn(f"no token can be created or revoked until this is corrected: {error}")
        return structs.replace(access, url=plain.url, token=plain.token)


def _has_usable_certificates(access: Access) -> bool:
    try:
        checked_access(access)
    except InvalidRequest:
        return False
    return bool(access.ca_cert or access.client_cert)


def _http_settings(access: Access) -> HttpSettings:
    try:
        authorities = access.ca_cert and pem.certificates(access.ca_cert.encode(), "ca_cert")
        certificate = access.client_cert and pem.certificates(access.client_cert.encode(), "client_cert")
        key = access.client_key and pem.private_key(access.client_key.encode(), "client_key")
    except TextError as error:
        raise InvalidRequest(str(error)) from None
    return HttpSettings(access.url, authorities, certificate + key)


class AclClient:
    """Connections to one server.

    Args:
        header: carries the token: "X-Consul-Token".
    """

    def __init__(self, header: str, access: Access) -> None:
        self._header = header
        self._token = access.token
        self._http = HttpClient(_http_settings(checked_access(access)))

    async def call(self, method: str, path: str, value: Any = None, *, token: str = "") -> Reply:
        """Send a request to a path below `/v1/acl/`, with the mount's token unless another is given.

        Raises:
            Unavailable: the server cannot be reached, or keeps throttling.
        """
        sent_token = token or self._token
        headers = {self._header: sent_token} if sent_token else {}
        # A PUT creates a token, except at `destroy/`, where it deletes one.
        reply = await with_default_retries(
            lambda: self._http.call(method, f"/v1/acl/{path}", value, headers=headers),
            is_idempotent=method != "PUT" or path.startswith("destroy/"),
            throttled=_is_throttled,
            transient=_is_outage,
        )
        if _is_outage(reply):
            raise Unavailable(self.complaint(reply, token))
        return reply

    def complaint(self, reply: Reply, secret: str = "") -> str:
        """Return the message for a failed response; `secret` is another token that the request had."""
        text = reply.body.decode(errors="replace")
        for hidden in filter(None, (self._token, secret)):
            text = text.replace(hidden, "[token]")
        return f"Unexpected response code: {reply.status} ({printable(text[:REASON_CHARACTERS_MAX].strip())})"

    def check_revocation(self, reply: Reply, secret: str = "") -> None:
        """Raise the error for a failed call of a revocation. `Unavailable` makes other revocations wait, too."""
        if reply.is_success:
            return
        if reply.status >= 500:
            raise Unavailable(self.complaint(reply, secret))
        raise InvalidRequest(self.complaint(reply, secret))

    async def aclose(self) -> None:
        """Close the connections."""
        await self._http.aclose()


def _is_throttled(reply: Reply) -> bool:
    """Consul throttles writes with status 503."""
    return is_throttled(reply) or (reply.status == 503 and b"rate limit exceeded" in reply.body)


def _is_outage(reply: Reply) -> bool:
    has_no_leader = reply.status == 500 and any(words in reply.body for words in _NO_LEADER)
    return reply.status in _OUTAGES or has_no_leader


async def bootstrap(ctx: MountContext, header: str, access: Access) -> str:
    """Start the ACL system of a new server, and return its management token.

    A server gives that token out only once, and the response may get lost. So the token is chosen here, and first stored at
    `BOOTSTRAP_PATH`, where a repeated request finds it. The caller deletes that record when it stores the token. Consul
    before 1.15 chooses its own token.

    Raises:
        InvalidRequest: the server refuses.
        Unavailable: it cannot be reached.
    """

    def choose(step: MountContext) -> str:
        pending = step.storage.get(BOOTSTRAP_PATH, _Bootstrap)
        if pending is None or pending.url != access.url:
            pending = _Bootstrap(access.url, new_uuid(step.random))
            step.storage.put(BOOTSTRAP_PATH, pending)
        return pending.secret

    secret = await ctx.atomically(choose)
    async with aclosing(AclClient(header, access)) as client:
        reply = await client.call("PUT", "bootstrap", {"BootstrapSecret": secret})
        if reply.is_success:
            return reply.read(_Secret).SecretID
        # The server may refuse because an earlier request has succeeded. It then knows the chosen token.
        lookup = await client.call("GET", "token/self", token=secret)
        if lookup.is_success and secret.encode() in lookup.body:
            return secret
        raise InvalidRequest(f"Token not provided and failed to bootstrap ACLs: {client.complaint(reply, secret)}")
