"""Indexed, direct and bucketed tokens in one cluster, as after two upgrades; and what a new token costs."""

from collections import Counter
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from conclave.core.state.token_buckets import bucket_at
from conclave.core.state.view import AREA_LEASES, AREA_TOKENS
from conclave.core.tokens.store import name_of
from conclave.sdk.errors import NotFound
from conclave.storage.state.overlay import Overlay
from tests.clients import DEAD_TOKEN, auth_of, client, rejection
from tests.support.fakes import data_of
from tests.support.old_layouts import TOKEN_FORMS, derived_lease_ids, tokens_in_form

LOGINS = "auth/approle/login/"


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/policies/acl/parent", {"policy": 'path "auth/token/create" { capabilities = ["update"] }'})
        vault.write("sys/auth/approle", {"type": "approle"})
        role = {"role_id": "app", "bind_secret_id": False, "token_bound_cidrs": "0.0.0.0/0,::/0", "token_ttl": 60}
        vault.write("auth/approle/role/app", role | {"token_policies": "parent"})
        yield vault


def log_in(vault):
    return auth_of(vault.write("auth/approle/login", {"role_id": "app"}, token="", remote_address="127.0.0.1"))


def as_token(vault, auth, path, fields=None):
    return vault.write(f"auth/token/{path}", fields, token=auth.client_token, remote_address="127.0.0.1")


def look_up(vault, auth):
    return vault.read("auth/token/lookup-self", token=auth.client_token, remote_address="127.0.0.1")


def in_each_form(vault, create):
    auths = []
    for form in TOKEN_FORMS:
        with tokens_in_form(form):
            auths.append(create(vault))
    return auths


def validity(vault, auths):
    """Return for each token whether it is valid; its text and its accessor must agree."""
    by_text = [not isinstance(look_up(vault, auth), Exception) for auth in auths]
    lookups = [vault.write("auth/token/lookup-accessor", {"accessor": auth.accessor}) for auth in auths]
    assert [not isinstance(outcome, Exception) for outcome in lookups] == by_text
    return by_text


def assert_nothing_is_left(vault):
    vault.pass_time(0)
    view = vault.fake.view()
    assert view.area(AREA_LEASES).list() == []
    assert view.expiry.next_time() is None
    lasting = {"ended-logins/", "ended-methods/"}  # A disabled method leaves these for its batch tokens.
    assert len(set(view.area(AREA_TOKENS).list()) - lasting) == 2  # the root token, and its index
    assert len(vault.keys("auth/token/accessors")) == 1


def test_each_form_has_its_own_records(vault):
    indexed, direct, bucketed = in_each_form(vault, log_in)

    names = vault.fake.view().area(AREA_TOKENS).list()

    assert vault.fake.view().area(AREA_TOKENS).exists(f"accessor/{indexed.accessor}")
    assert (direct.client_token[:5], direct.accessor in names) == ("hvs.A", True)
    assert (bucketed.client_token[:5], bucketed.accessor + "~" in names) == ("hvs.B", True)
    assert bucketed.client_token[-1] == bucketed.accessor[-1] == bucket_at(vault.fake.view().now_ns)
    assert {len(auth.client_token) for auth in (indexed, direct, bucketed)} == {28}


def test_accessors_of_all_forms_are_counted_and_listed_in_pages(vault):
    expected = sorted(vault.keys("auth/token/accessors") + [auth.accessor for auth in in_each_form(vault, log_in)])

    pages = [vault.keys("auth/token/accessors", query={"after": after, "limit": "1"}) for after in ["", *expected[:-1]]]

    assert pages == [[accessor] for accessor in expected]
    assert isinstance(vault.list("auth/token/accessors", query={"after": expected[-1]}), NotFound)
    assert vault.data("sys/internal/counters/tokens")["counters"]["service_tokens"]["total"] == 4


def test_leases_of_all_forms_are_looked_up_and_revoked(vault):
    auths = in_each_form(vault, log_in)

    for count, name in enumerate(vault.keys(f"sys/leases/lookup/{LOGINS}"), 1):
        lease = data_of(vault.write("sys/leases/lookup", {"lease_id": LOGINS + name}))
        assert (lease["id"], lease["path"], lease["ttl"], len(name)) == (LOGINS + name, LOGINS[:-1], 60, 65)
        vault.write("sys/leases/revoke", {"lease_id": LOGINS + name})
        assert validity(vault, auths).count(False) == count

    assert_nothing_is_left(vault)


def test_tokens_of_all_forms_are_renewed_and_expire(vault):
    auths = in_each_form(vault, log_in)
    vault.pass_time(50)

    assert [auth_of(as_token(vault, auth, "renew-self")).lease_duration for auth in auths] == [60] * 3
    vault.pass_time(59)
    assert validity(vault, auths) == [True] * 3
    vault.pass_time(1)

    assert validity(vault, auths) == [False] * 3
    assert_nothing_is_left(vault)


@pytest.mark.parametrize("ending", ["revoke-prefix", "disable", "revoke-accessor"])
def test_children_of_all_forms_end_with_parents_of_all_forms(vault, ending):
    parents = in_each_form(vault, log_in)
    children = in_each_form(vault, lambda vault: [auth_of(as_token(vault, each, "create")) for each in parents])
    auths = [*parents, *children[0], *children[1], *children[2]]
    assert validity(vault, auths) == [True] * 12  # and now they are cached

    if ending == "revoke-prefix":
        vault.write("sys/leases/revoke-prefix/auth/approle")
    elif ending == "disable":
        vault.delete("sys/auth/approle")
    else:
        for parent in parents:
            vault.write("auth/token/revoke-accessor", {"accessor": parent.accessor})

    assert validity(vault, auths) == [False] * 12
    assert_nothing_is_left(vault)


def test_children_of_all_forms_outlive_a_released_bucketed_token(vault):
    parent = log_in(vault)
    children = in_each_form(vault, lambda vault: auth_of(as_token(vault, parent, "create")))

    vault.write("auth/token/revoke-orphan", {"token": parent.client_token})
    vault.pass_time(0)

    assert validity(vault, [parent, *children]) == [False, True, True, True]
    assert [data_of(look_up(vault, child))["orphan"] for child in children] == [True] * 3


def test_a_new_quota_counts_leases_of_all_forms(vault):
    in_each_form(vault, log_in)

    vault.write("sys/quotas/lease-count/all", {"max_leases": 3})
    vault.pass_time(0)

    assert "lease count quota exceeded" in rejection(vault.write("auth/token/create", {"ttl": "1m"}))


@pytest.mark.parametrize("last", ["", "/", ".", "~", "\ud800", "é", "00"])
def test_a_bucketed_token_with_another_ending_is_no_token(vault, last):
    text = log_in(vault).client_token[:-1] + last

    assert rejection(vault.read("auth/token/lookup-self", token=text)) == DEAD_TOKEN


def puts_of(vault, create):
    """Return the records that a request writes once its directories exist, and the number of keys that it reads."""
    for _ in range(3):
        create()
    write_sets = []
    unsubscribe = vault.fake.overlay.subscribe(None, lambda _, write_set: write_sets.append(write_set))
    with patch.object(Overlay, "get", autospec=True, side_effect=Overlay.get) as get:
        create()
    unsubscribe()
    (write_set,) = write_sets
    assert write_set.deletes == []
    return write_set.puts, len({call.args[1] for call in get.call_args_list})


def test_the_cost_of_a_login(vault):
    puts, read_count = puts_of(vault, lambda: log_in(vault))

    assert (len(puts), read_count) == (3, 7)  # One read looks for the mount's lockouts.
    assert sum(len(key + value) for key, value in puts) < 700


def test_the_cost_of_a_child_token(vault):
    # The first root token starts like a direct one by chance, and then costs another read.
    parent = auth_of(vault.write("auth/token/create-orphan", {"policies": ["root"]}))

    puts, read_count = puts_of(vault, lambda: as_token(vault, parent, "create", {"policies": ["parent"], "ttl": "1h"}))

    assert (len(puts), read_count) == (4, 9)  # One read looks for revoked prefixes, and one for a watch.
    assert sum(len(key + value) for key, value in puts) < 750


def test_the_records_of_one_second_are_adjacent(vault):
    def neighbourhoods():
        keys = [key for _ in range(3) for key, _ in puts_of(vault, lambda: vault.new_token(ttl="1h"))[0]]
        return Counter(key[:18] for key in keys)

    first = neighbourhoods()
    vault.pass_time(1)

    assert list(first.values()) == [3] * 4  # tokens, children, leases and expiry
    assert neighbourhoods().keys() != first.keys()


def test_the_storage_keys_of_bucketed_records_never_change(vault):
    view = vault.fake.view()
    names = {AREA_TOKENS: ("x" * 23 + "7~.abcde", "7"), AREA_LEASES: ("h" + "e" * 44 + "12ab" + "0" * 16, "12ab")}

    for area, (name, bucket) in names.items():
        directory = view.area(area).directory
        of_bucket, of_name = (view.barrier.child_key(directory.id, each.encode()) for each in (bucket, name))
        assert directory.key_of(name) == of_bucket[:18] + of_name[18:]


def chosen_with_lease(vault, is_old=False, **fields):
    with derived_lease_ids() if is_old else nullcontext():
        auth = vault.new_token(id="my-chosen-token", **fields)
    (name,) = vault.keys("sys/leases/lookup/auth/token/create")
    return auth, f"auth/token/create/{name}"


@pytest.mark.parametrize("fields", [{"ttl": "1h"}, {}], ids=["expiring", "endless"])
def test_the_lease_id_of_a_chosen_token_does_not_follow_from_the_token(vault, fields):
    auth, first = chosen_with_lease(vault, **fields)
    as_token(vault, auth, "revoke-self")
    auth, second = chosen_with_lease(vault, **fields)

    vault.write("sys/leases/revoke", {"lease_id": first})
    vault.write("sys/leases/revoke", {"lease_id": f"auth/token/create/h{name_of(auth.client_token)}"})

    assert first != second
    assert data_of(look_up(vault, auth))


def test_the_lease_id_of_an_old_chosen_token_is_derived_from_it(vault):
    auth, lease_id = chosen_with_lease(vault, is_old=True, ttl="1h")

    assert lease_id.endswith(name_of(auth.client_token))


@pytest.mark.parametrize("is_old", [True, False])
@pytest.mark.parametrize("end", ["revoke/{}", "revoke-prefix/auth/token/create", "expiry"])
def test_a_chosen_token_is_renewed_and_ends_with_its_lease(vault, is_old, end):
    auth, lease_id = chosen_with_lease(vault, is_old, ttl="1h", policies=["parent"])
    as_token(vault, auth, "renew-self", {"increment": "2h"})
    assert data_of(vault.write("sys/leases/lookup", {"lease_id": lease_id}))["ttl"] > 3600

    if end != "expiry":
        vault.write(f"sys/leases/{end.format(lease_id)}")
    vault.pass_time(7201 if end == "expiry" else 600)

    assert rejection(look_up(vault, auth)) == DEAD_TOKEN
    assert isinstance(vault.list("sys/leases/lookup/auth/token/create"), NotFound)


@pytest.mark.parametrize("text", ["my-chosen-token", "hvs.mine", "a.b", "beyond-the-quota"])
def test_a_rejected_chosen_token_leaves_no_lease(vault, text):
    _, lease_id = chosen_with_lease(vault, ttl="1h")
    vault.write("sys/quotas/lease-count/few", {"max_leases": 1 if "quota" in text else 9})
    vault.pass_time(1)

    assert rejection(vault.write("auth/token/create", {"id": text, "ttl": "1h"}))
    assert vault.keys("sys/leases/lookup/auth/token/create") == [lease_id.rpartition("/")[2]]
