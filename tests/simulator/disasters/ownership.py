"""Who may act as the primary, judged by the segments that clusters store, their status and their calls.

* An older generation never continues the archive of a newer one, and never demotes it.
* A superseded cluster calls no external system, unless it cannot know: it has kept running without seeing the claim, or the
  bucket has shown it its own archive since its start, or the operator has overridden the wait.
* A primary whose state went back does not continue an archive that has the lost writes, and calls nothing either.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from conclave.storage.archive.segment import Header, Segment
from tests.simulator.disasters.sites import NEVER, Generation, Site, seconds_of

if TYPE_CHECKING:
    from tests.simulator.disasters.world import DisasterWorld

NOTICE_SECONDS_MAX: Final = 3.0
"""How long a running primary may overlook a claim."""
SEARCH_SECONDS_MAX: Final = 25.0
"""The same once objects were lost. Then a claim can have any number, so only the next survey finds it."""


class Stored(NamedTuple):
    """A segment, who stored it, and when."""

    header: Header
    generation: Generation
    seconds: float


class Ownership:
    """The generations of one seed.

    Attributes:
        stored: every segment that the bucket has ever had, by its checksum.
    """

    def __init__(self, world: DisasterWorld) -> None:
        self.generations: list[Generation] = []
        self.stored: dict[bytes, Stored] = {}
        self._world = world

    def segments(self) -> list[Stored]:
        """Return those that the bucket has now, in order."""
        objects = self._world.bucket.objects
        return [self.stored[objects[name][-32:]] for name in sorted(objects) if name.endswith(".seg")]

    def is_superseded(self, site: Site) -> bool:
        return any(site.generation in each.older for each in self.generations)

    def begin(self, site: Site, generation: Generation) -> None:
        """Note that a cluster has become the primary."""
        self.generations.append(generation)
        generation.name = f"{site.name}/{len(self.generations)}"
        site.generation, site.candidate, site.forgotten = generation, None, None
        site.is_primary, site.may_call, site.may_step_down = True, True, False
        site.followed, site.has_own_writes, site.is_recovered = generation, True, False
        self._world.note("claim", generation.name)

    def revert(self, site: Site, old: Generation) -> None:
        """Undo `begin`, because the request was rejected."""
        self.generations.remove(site.generation)
        self.stored |= {
            key: it._replace(generation=old) for key, it in self.stored.items() if it.generation is site.generation
        }
        site.generation = site.followed = old

    def review(self) -> None:
        """Note which clusters can see an archive that lets them act; after each change of a cluster or the bucket."""
        for site in self._world.clusters:
            if site.is_connected and not site.may_call:
                segments = self.segments()
                is_own = bool(segments) and segments[-1].header.owner == site.id
                site.may_call = (is_own or not site.has_secondaries) and self._evidence_seconds(site, segments) == NEVER

    def _evidence_seconds(self, site: Site, segments: list[Stored]) -> float:
        """Return since when the bucket shows that a cluster must not act."""
        against = (it for it in segments if site.generation in it.generation.older or _is_ahead(it, site))
        return min((each.seconds for each in against), default=NEVER)

    def is_behind(self, site: Site) -> bool:
        """Tell whether the archive has writes that its owner has lost."""
        return any(_is_ahead(each, site) for each in self.segments())

    def must_know(self, site: Site) -> bool:
        """Tell whether a cluster has had the time to find out that it must not act."""
        world = self._world
        since_seconds = max(self._evidence_seconds(site, self.segments()), site.connected_seconds, world.loss_seconds)
        return world.now - since_seconds > (SEARCH_SECONDS_MAX if world.loss_seconds else NOTICE_SECONDS_MAX)

    def judge_segment(self, site: Site, segment: Segment) -> Iterator[str]:
        """Record a segment at the moment at which it is stored."""
        header, previous = segment.header, self.stored.get(segment.header.previous)
        if site.candidate and header.is_claim:
            self.begin(site, site.candidate)
        generation = site.generation
        self.stored.setdefault(segment.checksum, Stored(header, generation, self._world.now))
        self._world.note("segment", f"{header.number} of {generation.name}{' (reset)' * header.is_reset}")
        if site.is_drill:
            yield "a drill copy writes to the archive"
        elif previous and generation in previous.generation.older:
            yield f"{generation.name} takes the archive from the newer {previous.generation.name}"
        elif previous and _is_ahead(previous, site):
            yield f"{site.name} continues its archive with an older state, which drops archived writes without a report"
        elif previous and previous.generation is not generation:
            generation.older |= previous.generation.lineage
        self.review()

    def judge_status(self, site: Site) -> Iterator[str]:
        """Follow a change of the mode."""
        mode, generation = site.status["mode"], site.generation
        site.has_secondaries = mode == "primary" and (site.has_secondaries or bool(site.status["known_secondaries"]))
        if mode == "primary" and site.candidate:
            self.begin(site, site.candidate)
        elif mode == "primary" and not site.is_primary:
            yield f"{site.name} is a primary without a promotion"
        elif mode == "primary" and self.must_know(site) and not self.is_behind(site):
            yield f"{generation.name} stays a primary beside a newer claim"
        elif (
            mode == "secondary" and site.is_primary and site.status["state"] == "idle" and not self._is_promoting(site)
        ):
            site.is_primary = False
            rivals = {each.generation for each in self.stored.values()} - generation.lineage
            if not (site.may_step_down or rivals):
                yield f"{generation.name} has demoted itself for an older generation"

    def _is_promoting(self, site: Site) -> bool:
        """Tell whether a demoted primary has stored its claim, and has yet to read it after an interruption."""
        last = site.status["last_dr_wal"]
        numbers = [each.header.number for each in self.stored.values() if each.generation is site.generation]
        return last > 0 and numbers == [last + 1]

    def judge_call(self, site: Site, what: str) -> Iterator[str]:
        """Judge a call to the external system."""
        if site.candidate:
            self.begin(site, site.candidate)
        if site.is_drill or not site.is_primary:
            yield f"{site.name} is no primary, and calls the external system: {what}"
        elif self.must_know(site) or (not site.may_call and (self.is_superseded(site) or self.is_behind(site))):
            state = "behind its archive" if self.is_behind(site) else "superseded"
            yield f"{site.generation.name} is {state}, and calls the external system: {what}"


def _is_ahead(segment: Stored, site: Site) -> bool:
    if site.forgotten is None or segment.generation is not site.generation:
        return False
    return site.forgotten[0] < seconds_of(segment.header.until_ns) and segment.seconds < site.forgotten[1]
