"""Accepts an invitation on the new machine, and returns the settings with which it can join the cluster.

An *invitation* is the text that `operator invite` prints (`client/invitations.py`). It has a secret, the URLs of some
members, and the fingerprint of their CA. The secret goes only to a server with a certificate from that CA.

The cluster checks that the request comes from the invited machine: its active node connects back to that machine's API port
and cluster port, and expects a *proof* at each (`port_proof`). No server runs here yet, so a thread listens on both ports
during the request.
"""

import selectors
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from conclave.client.errors import CommandError, Rejected, ServerError
from conclave.client.invitations import Invitation, port_proof
from conclave.client.pinning import anonymous, by_fingerprint, fetch_ca
from conclave.client.settings import Settings

__all__ = ["Admission", "Invitation", "accept", "cluster_ids"]

CONNECT_SECONDS_MAX: Final = 5.0
ACCEPT_SECONDS_MAX: Final = 30.0
"""Enough for an election, and for the cluster's connections to this machine."""
CLOCK_OFFSET_SECONDS_MAX: Final = 5
"""Members report a larger difference as a fault."""
_ANY_HEALTH: Final = dict.fromkeys(("standbycode", "sealedcode", "haunhealthycode", "drsecondarycode"), "200")
"""With these parameters, `sys/health` also has the status 200 on a standby, a sealed or unhealthy node, and a secondary."""


class Admission(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's settings for a new node. It has no secrets.

    Attributes:
        api_addresses: URLs of the other members.
        node_id: "" if the node can have its usual id, which comes from its address. Otherwise the id of the member at the
            invited address, which this machine replaces, or a free id because another member has the usual one.
        ca_pem: "" if the members' CA is one of the system's.
        certificate_pem: "" if the cluster has its operator's own certificates.
        seal_files: for each setting of the seal that names a public file, the content of that file.
        seal_secrets: the names of the seal's secret settings. They were left out, so the operator must give them.
        audit_chain: whether the members chain their audit log. Each leader applies its own block, so all must agree.
    """

    cluster_name: str
    api_addresses: tuple[str, ...]
    node_id: str = ""
    ca_pem: str = ""
    certificate_pem: str = ""
    seal_type: str = "shamir"
    seal_settings: dict[str, str] = {}
    seal_files: dict[str, str] = {}
    seal_secrets: tuple[str, ...] = ()
    audit_chain: bool = False


def accept(invitation: Invitation, key: ec.EllipticCurvePrivateKey, ca_pem: str = "") -> Admission:
    """Use an invitation, while this machine's two ports are free.

    Args:
        key: this machine's key. Store it before the call: a used invitation can be used again only with the same key.
        ca_pem: the operator's own CA, for a cluster without one.

    Raises:
        CommandError: with the cause.
    """
    public_key = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    with _proving(invitation, public_key):
        data = _ask_members(invitation, public_key, ca_pem)
    for url in data["required_addresses"]:  # the API ports and cluster ports of the members that are alive
        _check_port(url)
    return msgspec.convert(data | {"ca_pem": data["ca_pem"] or ca_pem}, Admission)


def cluster_ids(members: Sequence[str], fingerprint: str, ca_pem: str) -> Iterator[str]:
    """Yield the cluster's id from each member that is unsealed, and has a certificate from the expected CA."""
    for url in members:
        settings = Settings(url, timeout_seconds=CONNECT_SECONDS_MAX)
        with suppress(ServerError, KeyError):
            client = anonymous(settings, _trusted_cas(settings, fingerprint, ca_pem))
            status = client.fetch("GET", "sys/seal-status")
            yield status["cluster_id"]  # A sealed member has none.


def _ask_members(invitation: Invitation, public_key: str, ca_pem: str) -> dict[str, Any]:
    failures = []
    for url in invitation.members:
        settings = Settings(url, timeout_seconds=CONNECT_SECONDS_MAX)
        try:
            _check_port(url)
            _check_clock(settings)
            client = anonymous(settings, _trusted_cas(settings, invitation.fingerprint, ca_pem))
            client = client.replaced(timeout_seconds=ACCEPT_SECONDS_MAX, are_redirects_followed=True)
            fields = {"secret": invitation.secret, "public_key": public_key}
            return dict(client.fetch("POST", "sys/invitations/accept", fields)["data"])
        except Rejected as error:
            if error.status == 400:  # This refusal is the whole cluster's, so no other member is asked.
                raise ServerError(f"The cluster refuses: {error.cause}") from error
            failures.append(f"{url}: {error.cause or error.status}")
        except ServerError as error:
            failures.append(str(error))
    raise ServerError("\n  ".join(["No member has accepted the invitation:", *failures]))


def _trusted_cas(settings: Settings, fingerprint: str, ca_pem: str) -> str:
    """Return the CAs that may verify a member, in PEM; "" for those of the system.

    The CA with the fingerprint is taken from `ca_pem` if it is there, and otherwise fetched from the member.
    """
    if not fingerprint:
        return ca_pem
    try:
        return by_fingerprint(ca_pem).get(fingerprint) or fetch_ca(settings, fingerprint)
    except ServerError as error:
        raise ServerError(f"{error} (the invitation needs the CA {fingerprint})") from error


def _check_port(url: str) -> None:
    parts = urlsplit(url)
    host = parts.hostname
    port = parts.port or 443
    try:
        socket.create_connection((host, port), CONNECT_SECONDS_MAX).close()
    except OSError as error:
        raise ServerError(
            f"This machine cannot reach port {port} of the member {host}: {error.strerror or error}. "
            "Check the firewall, and that the member runs."
        ) from error


def _check_clock(settings: Settings) -> None:
    """Raise `ServerError` if this machine's clock differs too much from a member's.

    A wrong clock can make the member's certificate look invalid, so this request does not verify the server. That is safe,
    because a forged response can only cause a refusal.
    """
    before = time.time()
    try:
        theirs = anonymous(settings, ca_pem=None).fetch("GET", "sys/health", params=_ANY_HEALTH).get("server_time_utc")
    except Rejected:
        return  # An unhealthy member may still forward the invitation.
    if not isinstance(theirs, int):
        return
    # The member has read its clock at some moment of the request, and has cut off the fraction of a second. So these are the
    # smallest offsets that are certain.
    ahead_seconds = before - theirs - 1
    behind_seconds = theirs - time.time()
    for offset, side in ((ahead_seconds, "ahead of"), (behind_seconds, "behind")):
        if offset > CLOCK_OFFSET_SECONDS_MAX:
            raise ServerError(
                f"This machine's clock is {offset:.0f} seconds {side} that of {settings.address}. "
                "Synchronise both, for example with `timedatectl set-ntp true`."
            )


@contextmanager
def _proving(invitation: Invitation, public_key: str) -> Iterator[None]:
    """Send the proof to each connection at this machine's two ports."""
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for port in (invitation.port, invitation.port + 1):  # the API port and the cluster port
            listener = stack.enter_context(_listen(invitation.host, port))
            listener.settimeout(0)
            selector.register(listener, selectors.EVENT_READ, data=port_proof(invitation.secret, public_key, port))
        stop, stopped = map(stack.enter_context, socket.socketpair())
        selector.register(stopped, selectors.EVENT_READ)
        thread = threading.Thread(target=_serve, args=(selector,), daemon=True)
        thread.start()
        # Callbacks run in reverse order: a byte wakes the thread, the thread is joined, and then the sockets are closed.
        stack.callback(thread.join)
        stack.callback(stop.send, b".")
        yield


def _serve(selector: selectors.BaseSelector) -> None:
    while True:
        for ready, _ in selector.select():
            # Only the socket by which `_proving` stops this thread has no proof.
            if ready.data is None:
                return
            assert isinstance(ready.fileobj, socket.socket)
            with suppress(OSError):
                connection, _address = ready.fileobj.accept()
                with connection:
                    connection.sendall(ready.data)


def _listen(host: str, port: int) -> socket.socket:
    """Listen where the server will: at an IP address, or on all interfaces for a name, which may resolve differently here."""
    is_address = host == "localhost" or ":" in host or host.replace(".", "").isdigit()
    is_dual = not is_address and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual or ":" in host else socket.AF_INET
    try:
        return socket.create_server((host if is_address else "", port), family=family, dualstack_ipv6=is_dual)
    except (OSError, OverflowError) as error:
        raise CommandError(f"Cannot listen on port {port} of this machine: {error}") from error
