"""A secrets engine: tickets are numbers that are valid as long as their leases."""

from typing import Annotated

from msgspec import Meta, Struct

from conclave.sdk import Context, Engine, HeldLease, MountContext, NotFound, Response, operation
from conclave.sdk.crypto import new_base62
from conclave.sdk.formats import Seconds


class Ticket(Struct, frozen=True, array_like=True):
    """A stored ticket, and the data of its lease. New fields go last, with defaults."""

    number: str
    holder: str


class Issue(Struct):
    """The fields of a new ticket."""

    holder: Annotated[str, Meta(description="Who gets the ticket.", max_length=256)] = ""
    ttl: Annotated[Seconds, Meta(description="Its lifetime.")] = 3600


class Tickets(Engine):
    """Tickets that expire."""

    type = "tickets"

    @operation("issue", update=Issue)
    def issue(self, ctx: MountContext, body: Issue) -> Response:
        """Issue a ticket."""
        ticket = Ticket(new_base62(ctx.random, 22), body.holder)
        ctx.storage.put(f"tickets/{ticket.number}", ticket)
        return Response({"number": ticket.number}, lease=ctx.lease(ticket, ttl_seconds=body.ttl, is_renewable=False))

    @operation("valid/{number}", read=True)
    def check(self, ctx: Context, number: str) -> Response:
        """Return the holder of a valid ticket."""
        ticket = ctx.storage.get(f"tickets/{number}", Ticket)
        if ticket is None:
            raise NotFound
        return Response({"holder": ticket.holder})

    def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        """Remove a ticket."""
        ctx.storage.delete(f"tickets/{lease.read(Ticket).number}")
