"""sys/tls: the CA of listeners with `tls_managed`. Vault has no such paths; see docs/guides/operate/certificates.md.

A certificate authority (CA) in the state signs the API certificate of each such listener. A rotation has two steps, so
that clients can learn the new CA in between: `tls/rotate` creates the *next* CA, and `tls/rotate/finish` makes it the
*active* one. A *bundle* is the certificates of both CAs in PEM, the active one first.
"""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.core_node import CoreNode
from conclave.core.tokens.operation_tokens import require_trusted_token
from conclave.crypto.server_certificates import Ca, server_name
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.marks import normalized
from conclave.sdk.hints import hints
from conclave.system.lifecycle.provided import Provided
from conclave.system.lifecycle.tls.records import ListenerCa, known_listener_ca, read_listener_ca, store_listener_ca
lazy from conclave.system.lifecycle.tls.issuing import fingerprint, new_ca

NAMES_MAX: Final = 100
"""Limit of the configured names. They are all in each node's certificate, and so in every TLS handshake."""
NO_CA: Final = "this cluster has no CA for its listeners; `conclave operator tls enable` creates one"


class TlsConfig(Struct, frozen=True):
    """The body of a write."""

    names: Annotated[
        list[str] | None,
        Meta(description="Host names and IP addresses for every node's certificate, such as a load balancer's."),
        normalized(server_name),
    ] = None


@dataclass
class TlsOperations:
    """The part of `sys/` about the listeners' CA."""

    node: CoreNode
    provided: Provided

    # A DR secondary serves all these routes (`ON_SECONDARY`), because the CA is a local record, which is not replicated.
    # With `applies_locally`, a standby applies the write to its own state before it responds.
    # With `IGNORING_HEADER`, the request's namespace header is ignored.

    @operation(
        "tls/ca", read=True, authenticated=False, while_sealed=True, works=Works.ON_SECONDARY | Works.IGNORING_HEADER
    )
    def read_tls_ca(self, ctx: Context) -> Response:
        """Return the CAs of the nodes' API certificates, for clients to trust, and the current CA's fingerprint."""
        del ctx
        record = known_listener_ca(self.node)
        # A sealed node cannot read the record, but its managed listener has the CAs in files.
        bundle = record.bundle if record else self.provided.listener_cas()
        if not bundle:
            raise NotFound("this node knows no CA for the listeners")
        return Response({"certificates": bundle, "fingerprint": fingerprint(bundle)})

    @operation("tls/config", read=True, sudo=True, works=Works.ON_SECONDARY)
    @hints(title="Listener certificates")
    def read_tls_config(self, ctx: RequestContext) -> Response:
        """Show the CA of the nodes' API certificates, and the names that all these certificates have."""
        if (record := self._read(ctx)) is None:
            raise NotFound(NO_CA)
        return _shown(record)

    @operation("tls/config", update=TlsConfig, sudo=True, applies_locally=True, works=Works.ON_SECONDARY)
    def write_tls_config(self, ctx: RequestContext, body: TlsConfig) -> Response:
        """Change the names that every node's API certificate has. The first write creates the CA."""
        record = self._read(ctx) or ListenerCa(_new_ca(ctx))
        if body.names is not None:
            record = structs.replace(record, names=_names(body.names))
        return self._store(ctx, record)

    @operation("tls/rotate", update=True, sudo=True, applies_locally=True, works=Works.ON_SECONDARY)
    @hints(title="Create the next CA")
    def rotate_tls_ca(self, ctx: RequestContext) -> Response:
        """Create the next CA, for clients to trust. It signs nothing before `sys/tls/rotate/finish`."""
        if (record := self._read(ctx)) is None:
            raise InvalidRequest(NO_CA)
        if record.next:
            ctx.warn("the next CA exists already, and stays the same")
        return self._store(ctx, structs.replace(record, next=record.next or _new_ca(ctx)))

    @operation("tls/rotate/finish", update=True, sudo=True, applies_locally=True, works=Works.ON_SECONDARY)
    @hints(title="Switch to the next CA", destroys="Clients that do not trust the next CA cannot connect afterwards.")
    def finish_tls_rotation(self, ctx: RequestContext) -> Response:
        """Let the CA from `sys/tls/rotate` sign the nodes' certificates, and delete the old CA."""
        record = self._read(ctx)
        if record is None or record.next is None:
            raise InvalidRequest("there is no next CA; `conclave operator tls rotate` creates one")
        return self._store(ctx, structs.replace(record, active=record.next, next=None))

    def _read(self, ctx: RequestContext) -> ListenerCa | None:
        # The record has the CA's private key, so the root key encrypts it. `serving_keys` has that key.
        return read_listener_ca(ctx.view, self.node.serving_keys())

    def _store(self, ctx: RequestContext, record: ListenerCa) -> Response:
        # This has an effect only in a *stopped* cluster, whose archive has writes that its state lacks. Those writes may have
        # revoked any ordinary token, so only a DR operation token may then change the CA.
        require_trusted_token(ctx.view, ctx.token_record)
        store_listener_ca(ctx.view, self.node.serving_keys(), record)
        return _shown(record)


def _names(given: list[str]) -> tuple[str, ...]:
    if len(given) > NAMES_MAX:
        raise InvalidRequest(f"names: there can be at most {NAMES_MAX}")
    try:
        return tuple(dict.fromkeys(map(server_name, given)))
    except ValueError as error:
        raise InvalidRequest(f"names: {error}") from error


def _new_ca(ctx: RequestContext) -> Ca:
    return new_ca(datetime.fromtimestamp(ctx.wall_ns // NANOSECONDS, UTC))


def _shown(record: ListenerCa) -> Response:
    return Response(
        {
            "certificates": record.bundle,
            "fingerprint": fingerprint(record.active.certificate),
            "names": list(record.names),
            "next_fingerprint": fingerprint(record.next.certificate) if record.next else "",
        }
    )
