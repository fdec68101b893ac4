"""The layout of the cluster's picture, an SVG image. Pure.

It places the members on a ring, in the order of their names, so that none moves when the leader changes. The ring's centre is
at (0, 0), and y grows downwards.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

from conclave.status.facts import Member

RING_RADIUS: Final = 88
"""For up to five members; the ring grows with each further one."""
MARGIN: Final = 56
"""Around the centres of the members, for their circles and names."""


class Place(NamedTuple):
    member: Member
    x: int
    y: int


class Picture(NamedTuple):
    places: list[Place]
    view_box: str  # SVG's attribute: left, top, width and height


def picture_of(members: Sequence[Member]) -> Picture:
    """Return the places of at least one member."""
    count = len(members)
    radius = RING_RADIUS * max(1, count / 5) if count > 1 else 0  # A single member is at the centre.
    # The first member is at the top, and the others follow counterclockwise. Two members are side by side instead.
    first_angle = -math.pi / 2 if count > 2 else math.pi
    angles = (first_angle - 2 * math.pi * number / count for number in range(count))
    places = [
        Place(member, round(radius * math.cos(angle)), round(radius * math.sin(angle)))
        for member, angle in zip(members, angles, strict=True)
    ]
    top = min(place.y for place in places) - MARGIN
    bottom = max(place.y for place in places) + MARGIN
    half_width = round(max(radius, RING_RADIUS)) + MARGIN
    return Picture(places, f"{-half_width} {top} {2 * half_width} {bottom - top}")
