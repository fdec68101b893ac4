"""Which objects are findings, and how the API describes them. Pure.

A *finding* is a row of a report, such as an expired secret or an unused role. `survey.py` walks through the stored objects,
and calls the `of_…` function for each. A time of 0 means that there is none.

An object is unused only if the records prove it for the whole period (`unused_for_seconds`): reads were recorded that long,
the object has existed that long, and it cannot have been used since. After a recorded use, further ones are not recorded for
a time, the *resolution*. So the last use may have been as late as the recorded one plus the resolution (`UseTimes.until_ns`).
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec import Struct

from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.core.uses.times import UseTimes
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine.reports import Expiring, Facts
from conclave.sdk.engine.risks import Risk
from conclave.sdk.engine.times import Times
from conclave.sdk.root_credentials.schedule import SWITCH_SECONDS, RootSchedule
from conclave.system.events.reports.settings import Kind


class Criteria(Struct, frozen=True):
    """What to report.

    Attributes:
        recording_since_ns: since when reads have been recorded; 0 if they are not.
        prefix: of the paths, which start with the mount.
        owner: only secrets with this owner, in folded case; empty for all objects.
    """

    kinds: frozenset[Kind]
    now_ns: int
    recording_since_ns: int
    unused_for_seconds: int
    expires_within_seconds: int
    prefix: str = ""
    owner: str = ""

    @property
    def unused_since_ns(self) -> int:
        """The start of the period in which an unused object was not used."""
        return self.now_ns - self.unused_for_seconds * NANOSECONDS

    @property
    def expires_until_ns(self) -> int:
        """The latest expiry of an expiring object."""
        return self.now_ns + self.expires_within_seconds * NANOSECONDS


class Finding(Struct, frozen=True):
    """A row of a report. Times are empty if there are none; the manual describes the fields."""

    kind: Kind
    path: str
    mount: str
    name: str = ""
    owner: str = ""
    due_time: str = ""
    last_used_time: str = ""
    unused_since: str = ""
    detail: str = ""


class Place(NamedTuple):
    """The whole path of an object, and that of its mount."""

    path: str
    mount: str


def of_stored(criteria: Criteria, place: Place, facts: Facts, times: UseTimes, *, is_role: bool) -> Iterator[Finding]:
    """Yield the findings about a secret or a role, of any kind."""
    now_ns = criteria.now_ns

    def found(kind: Kind, detail: str, *, due_ns: int = 0, since_ns: int = 0) -> Finding:
        return Finding(
            kind,
            place.path,
            place.mount,
            owner=facts.owner,
            due_time=shown(due_ns),
            last_used_time=shown(times.used_ns),
            unused_since=shown(since_ns),
            detail=detail,
        )

    if 0 < facts.deleted_ns <= now_ns:
        return
    # A deletion that is scheduled for later counts as an expiry. The earlier of the two times applies.
    expires_ns = min(filter(None, (facts.expires_ns, facts.deleted_ns)), default=0)
    if 0 < expires_ns <= now_ns:
        yield found(Kind.EXPIRED_SECRET, f"expired at {shown(expires_ns)}", due_ns=expires_ns)
    elif 0 < expires_ns <= criteria.expires_until_ns:
        ending = "expires" if expires_ns == facts.expires_ns else "its current version is deleted"
        yield found(Kind.EXPIRING_SECRET, f"{ending} at {shown(expires_ns)}", due_ns=expires_ns)
    if 0 < (due_ns := facts.rotation_due_ns) <= now_ns:
        yield found(Kind.OVERDUE_SECRET, f"rotation was due at {shown(due_ns)}", due_ns=due_ns)
    created_ns = max(facts.created_ns, times.created_ns)
    recorded_ns = criteria.recording_since_ns
    since_ns = max(times.until_ns, created_ns, recorded_ns)
    if facts.has_data and recorded_ns and since_ns <= criteria.unused_since_ns:
        kind, verb = (Kind.UNUSED_ROLE, "used") if is_role else (Kind.UNUSED_SECRET, "read")
        origin = ""
        if since_ns == recorded_ns:
            origin = "recording began at "
        elif since_ns == created_ns:
            origin = "its creation at "
        yield found(kind, f"not {verb} since {origin}{shown(since_ns)}", since_ns=since_ns)


def of_root_schedule(place: Place, record: RootSchedule, times: Times) -> Iterator[Finding]:
    """Yield the finding about a mount's own credential, if its rotation has failed or is late."""
    # A rotation is late only after `SWITCH_SECONDS`, the time that it may take to switch to its new secret.
    if record.is_active and (record.has_failed or record.due_ns(times) + SWITCH_SECONDS * NANOSECONDS <= times.now_ns):
        due = shown(times.to_wall(record.due_ns(times)))
        detail = f"rotation has failed; due at {due}" if record.has_failed else f"rotation was due at {due}"
        yield Finding(Kind.OVERDUE_SECRET, *place, due_time=due, detail=detail)
    elif record.has_failed:
        yield Finding(Kind.OVERDUE_SECRET, *place, detail="rotation has failed")


def of_certificate(criteria: Criteria, place: Place, certificate: Expiring) -> Finding:
    """Return the finding about a certificate that expires soon, or has expired."""
    due = shown(certificate.expires_ns)
    detail = f"expires at {due}" if certificate.expires_ns > criteria.now_ns else f"expired at {due}"
    return Finding(Kind.EXPIRING_CERTIFICATE, *place, certificate.common_name, due_time=due, detail=detail)


def of_root_token(place: Place, token: TokenRecord, view: StateView) -> Finding:
    """Return the finding about a valid root token."""
    due = shown(view.to_wall(token.by_wall_clock(view).expires_ns))
    created = shown(view.to_wall(token.created_ns, token.arrived_ns))
    expiry = f"expires at {due}" if due else "never expires"
    detail = f"created at {created}; {expiry}"
    return Finding(Kind.ROOT_TOKEN, *place, token.display_name, due_time=due, detail=detail)


def of_risks(place: Place, risks: Iterable[Risk]) -> list[Finding]:
    """Return the finding about an object's unsafe settings, if it has any.

    All risks share one finding, because the cursor of a page cannot point between two findings of one kind and object.
    """
    path = place.path.removeprefix(place.mount)
    details = [f"{each.problem}; run `{each.command(place.mount, path)}`" for each in risks]
    return [Finding(Kind.UNSAFE, *place, detail=". Also, ".join(details))] if details else []


def shown(time_ns: int) -> str:
    """Return a time in whole seconds; empty for 0."""
    return rfc3339(time_ns - time_ns % NANOSECONDS) if time_ns else ""
