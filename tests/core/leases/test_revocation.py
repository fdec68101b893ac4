"""Revocation of tokens, leases and prefixes, and the deletion of their records in bounded steps.

Each test works in one transaction of a vault, so nothing goes on beside it.
"""

from collections.abc import Callable, Iterator

import pytest
from msgspec import structs

from conclave.core.identity.entities import Identities
from conclave.core.leases.revocation import (
    REVOKED_AT_ONCE_MAX,
    REVOKED_PREFIXES_MAX,
    clear_step,
    delete_aliases_later,
    delete_later,
    empty_step,
    expire_due,
    lookup_lease,
    register_token,
    release_token,
    revoke_prefix,
    revoke_token,
)
from conclave.core.leases.store import leases_of
from conclave.core.routing.mounts import CUBBYHOLE_PATH, MountTable
from conclave.core.state.view import (
    AREA_IDENTITY,
    AREA_LEASES,
    AREA_MOUNTS,
    AREA_PENDING_DELETIONS,
    AREA_TOKENS,
    StateView,
)
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.core.tokens.store import REVOKED_PREFIXES, RevokedPrefix, RevokedPrefixes, TokenRecord, Tokens
from conclave.sdk.errors import TooManyRequests
from conclave.sdk.records import Records
from tests.clients import client
from tests.support.old_layouts import INDEXED, tokens_in_form


@pytest.fixture
def view() -> Iterator[StateView]:
    with client() as vault:
        yield vault.fake.view()


def token(view: StateView, *, path: str = "auth/up/login/bob", parent: str = "", ttl_seconds: int = 60) -> TokenRecord:
    _, record = Tokens(view).create(
        policies=["default"],
        path=path,
        ttl_seconds=ttl_seconds,
        parent=parent,
    )
    register_token(view, record)
    return record


def is_alive(view: StateView, record: TokenRecord) -> bool:
    tokens = Tokens(view)
    return tokens.lookup_accessor(record.accessor) is not None


def finish(view: StateView, step: Callable[[StateView], int]) -> int:
    """Take steps until nothing is left to do; return how many did something."""
    count = 0
    while step(view):
        count += 1
    return count


def cubbyholes(view: StateView) -> Records:
    mount = MountTable(view.area(AREA_MOUNTS)).at(CUBBYHOLE_PATH)
    assert mount is not None
    return view.mount_storage(mount.uuid)


def test_a_revoked_token_is_gone_with_its_lease_and_cubbyhole(view: StateView) -> None:
    record = token(view)
    place = f"{cubbyhole_of(record.accessor)}/x"
    cubbyholes(view).put(place, b"1")

    revoke_token(view, record)

    assert not is_alive(view, record)
    assert lookup_lease(view, record.lease_id) is None
    assert leases_of(view).lookup(record.lease_id) is None
    assert finish(view, empty_step)
    assert cubbyholes(view).get(place) is None


def test_a_tree_of_tokens_ends_with_its_root(view: StateView) -> None:
    root = token(view)
    children = [token(view, parent=root.name) for _ in range(5)]
    grandchild = token(view, parent=children[0].name)

    revoke_token(view, root)

    assert not any(is_alive(view, record) for record in [*children, grandchild])


def test_what_is_left_of_a_tree_is_cleared_in_pieces(view: StateView) -> None:
    root = token(view)
    children = [token(view, parent=root.name) for _ in range(10)]

    revoke_token(view, root)

    assert finish(view, lambda each: clear_step(each, limit=3)) > 3
    storage = view.area(AREA_TOKENS)
    assert all(storage.get(child.name) is None for child in children)
    assert storage.list("ending") == []


def test_children_of_a_released_token_become_orphans(view: StateView) -> None:
    parent = token(view)
    children = [token(view, parent=parent.name) for _ in range(5)]

    release_token(view, parent)

    assert not is_alive(view, parent)
    assert all(is_alive(view, child) for child in children)
    finish(view, lambda each: clear_step(each, limit=2))
    assert all(is_alive(view, child) for child in children)
    found = view.area(AREA_TOKENS).get(children[0].name, TokenRecord)
    assert found is not None
    assert found.parent == ""


def test_leases_that_are_over_end_what_they_stand_for(view: StateView) -> None:
    short, long = token(view, ttl_seconds=5), token(view, ttl_seconds=50)
    view.now_ns += 10 * 10**9

    expire_due(view)

    assert view.area(AREA_TOKENS).get(short.name) is None
    assert is_alive(view, long)


# -- prefixes --


def test_all_leases_below_a_prefix_end_at_once(view: StateView) -> None:
    below = [token(view) for _ in range(REVOKED_AT_ONCE_MAX + 20)]
    beside = token(view, path="auth/upper/login/bob")

    revoke_prefix(view, "auth/up")

    assert not any(is_alive(view, record) for record in below)
    assert not any(lookup_lease(view, record.lease_id) for record in below)
    assert is_alive(view, beside)


def test_few_leases_are_cleared_before_the_response(view: StateView) -> None:
    record = token(view)

    revoke_prefix(view, "auth/up/")

    assert view.area(AREA_TOKENS).get(record.name) is None
    assert view.area(AREA_TOKENS).get(REVOKED_PREFIXES) is None


def test_many_leases_are_cleared_in_pieces(view: StateView) -> None:
    for number in range(60):
        token(view, path=f"auth/up/login/user{number % 7}")
    revoke_prefix(view, "auth/up")

    assert finish(view, lambda each: clear_step(each, limit=4)) > 5

    assert view.area(AREA_LEASES).list("auth/up") == []
    assert view.area(AREA_TOKENS).list("accessor") != []  # the root token's
    assert view.area(AREA_TOKENS).get(REVOKED_PREFIXES) is None


def test_what_is_issued_later_below_the_prefix_lives(view: StateView) -> None:
    for _ in range(REVOKED_AT_ONCE_MAX + 5):
        token(view)
    revoke_prefix(view, "auth/up")
    view.now_ns += 1
    later = token(view)

    assert is_alive(view, later)
    finish(view, lambda each: clear_step(each, limit=4))
    assert is_alive(view, later)
    assert view.area(AREA_LEASES).list("auth/up/login/bob") == [later.lease_id.rpartition("/")[2]]


def test_children_of_what_ends_by_prefix_end_too(view: StateView) -> None:
    for _ in range(REVOKED_AT_ONCE_MAX + 5):
        token(view)
    parent = token(view)
    child = token(view, path="auth/token/create", parent=parent.name)

    revoke_prefix(view, "auth/up")

    assert not is_alive(view, child)


def test_a_prefix_can_be_one_lease(view: StateView) -> None:
    one, other = token(view), token(view)

    revoke_prefix(view, one.lease_id)

    assert not is_alive(view, one)
    assert is_alive(view, other)


def test_a_prefix_without_leases_leaves_nothing_to_do(view: StateView) -> None:
    revoke_prefix(view, "no/such")

    assert clear_step(view) == 0


def test_tokens_that_never_end_are_ended_by_prefix_too(view: StateView) -> None:
    endless = token(view, ttl_seconds=0)

    revoke_prefix(view, "auth/up")

    assert not is_alive(view, endless)


def test_tokens_of_an_earlier_version_that_never_end_have_no_lease_and_no_prefix(view: StateView) -> None:
    with tokens_in_form(INDEXED):
        endless = structs.replace(token(view, ttl_seconds=0), has_lease=False)
    view.area(AREA_TOKENS).put(endless.name, endless)
    leases_of(view).remove(f"{endless.path}/h{endless.name}")
    token(view)

    revoke_prefix(view, "auth/up")

    assert is_alive(view, endless)


def test_prefixes_that_wait_are_bounded(view: StateView) -> None:
    waiting = [RevokedPrefix(f"mount{number}/", 1) for number in range(REVOKED_PREFIXES_MAX)]
    view.area(AREA_TOKENS).put(REVOKED_PREFIXES, RevokedPrefixes(waiting))
    token(view)

    with pytest.raises(TooManyRequests):
        revoke_prefix(view, "auth/up")


# -- doomed directories --


def test_a_doomed_mount_is_emptied_in_pieces(view: StateView) -> None:
    storage = view.mount_storage("some-mount")
    for number in range(10):
        storage.put(f"a/{number}", b"x")
    delete_later(view, "some-mount")

    assert finish(view, lambda each: empty_step(each, limit=3)) > 2

    assert storage.list() == []
    assert view.area(AREA_PENDING_DELETIONS).list() == []


def test_aliases_of_a_mount_that_is_gone_are_removed_in_pieces(view: StateView) -> None:
    identities = Identities(view.area(AREA_IDENTITY), view.random, view.now_ns)
    people = [identities.logged_in("auth_up_1", f"user{number}", {}) for number in range(7)]
    stays = identities.logged_in("auth_up_2", "user0", {})
    delete_aliases_later(view, "auth_up_1")

    assert finish(view, lambda each: empty_step(each, limit=3)) > 2

    assert [alias.mount_accessor for alias in identities.aliases()] == ["auth_up_2"]
    assert all(identities.entity(person.id) for person in [*people, stays])
    assert view.area(AREA_PENDING_DELETIONS).list() == []


def test_an_empty_directory_is_not_doomed(view: StateView) -> None:
    delete_later(view, "some-mount", "a/")

    assert view.area(AREA_PENDING_DELETIONS).list() == []


def test_a_lease_is_found_in_order_of_its_end(view: StateView) -> None:
    later, sooner = token(view, ttl_seconds=50), token(view, ttl_seconds=5)
    view.now_ns += 60 * 10**9

    over, _ = leases_of(view).due(view.now_ns, 10)

    assert [lease.token for lease in over] == [sooner.name, later.name]
