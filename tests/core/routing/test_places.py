"""Declarations of where a route works. `tests/system/routes/test_route_table.py` has those of `sys/`."""

import pytest

from conclave.api.restrictions import REKEY_PREFIX, ROOT_GENERATION_PREFIX
from conclave.core.routing.places import Places
from conclave.sdk.engine import Engine, Operation, Response, Works, operation
from conclave.system.routes.whole import PLACES


def places_of(*routes):
    members = {"type": "system"}
    for number, (pattern, options) in enumerate(routes):

        def handler(self, ctx, name=""):
            return Response({"given": (self, ctx, name)})

        handler.__name__ = f"handler_{number}"
        members[handler.__name__] = operation(pattern, **options)(handler)
    return Places(type("Routes", (Engine,), members))


def test_a_new_route_gets_nothing_from_its_neighbours():
    places = places_of(("a", {"read": True, "works": Works.ON_SECONDARY}), ("a/{name}", {"read": True}))

    assert places.of("sys/a", Operation.READ) is Works.ON_SECONDARY
    assert places.of("sys/a/b", Operation.READ) is Works.IN_ROOT


def test_a_write_gets_nothing_from_the_read_of_its_path():
    places = places_of(("a", {"read": True, "works": Works.ON_UNCHECKED_STATE}), ("a", {"update": True}))

    assert places.of("sys/a", Operation.UPDATE) is Works.IN_ROOT


@pytest.mark.parametrize(
    ("pattern", "works", "reason"),
    [
        ("a/{name}", Works.UNDER_OVERLOAD, "placeholders"),
        ("a", Works.IN_NAMESPACES | Works.ON_SECONDARY, "a route of namespaces"),
        ("a", Works.IN_LOCKED_NAMESPACES, "needs Works.IN_NAMESPACES"),
        ("a", Works.BY_REDIRECT, "is_local"),
        ("a", Works.WITHOUT_AUDIT, "authenticated"),
    ],
)
def test_a_declaration_that_cannot_hold_is_rejected(pattern, works, reason):
    with pytest.raises(TypeError, match=reason):
        places_of((pattern, {"read": True, "works": works}))


def test_the_operations_of_a_path_must_agree_in_what_the_path_alone_decides():
    with pytest.raises(TypeError, match="all operations of 'a'"):
        places_of(("a", {"read": True, "works": Works.OPEN_FOR_REKEY}), ("a", {"update": True}))


@pytest.mark.parametrize(
    ("works", "prefix"), [(Works.OPEN_FOR_REKEY, REKEY_PREFIX), (Works.OPEN_FOR_ROOT, ROOT_GENERATION_PREFIX)]
)
def test_a_listener_can_close_every_path_that_the_configuration_opens(works, prefix):
    assert [path for path in PLACES.paths(works) if not path.startswith(prefix)] == []
