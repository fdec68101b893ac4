"""Advisories about policies, identities and namespaces that no test of a module covers."""

import gc
import json
import re
import sys
import threading
from contextlib import nullcontext, suppress

import pytest

from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, RequestError
from conclave.sdk.testing import Server


@pytest.fixture
def vault():
    with Server() as server:
        server.mount("kv-v2", "kv")
        yield server


def rule(path, *capabilities):
    return f'path "{path}" {{ capabilities = {json.dumps(capabilities)} }}\n'


def capabilities(client, path):
    return client.write("sys/capabilities-self", {"paths": [path]}).data["capabilities"]


@pytest.mark.parametrize("path", ["kv/metadata/private", "kv/metadata/private/", "kv/metadata/private/a/"])
def test_a_listing_does_not_get_around_a_narrower_denial(vault, path):
    vault.write("kv/data/private/a/b", {"data": {}})
    client = vault.with_policy(rule("kv/metadata/*", "list") + rule("kv/metadata/private/*", "deny"))

    assert client.list("kv/metadata") == ["private/"]
    with pytest.raises(PermissionDenied):
        client.list(path)


@pytest.mark.parametrize("denied", ["kv/data/private/a", "kv/data/private/*", "kv/+/private/+"])
@pytest.mark.parametrize(
    "path",
    [
        *("kv/data/private/a", "/kv/data/private/a", "kv/data/private/a/", "KV/data/private/a", "kv/DATA/private/a"),
        *("kv//data/private/a", "kv/data//private/a", "kv/data/private//a", "kv/data/./private/a"),
        *("kv/data/open/../private/a", "kv/data/private%2Fa", "kv/data/%70rivate/a", "root/kv/data/private/a"),
    ],
)
def test_no_spelling_of_a_denied_path_reads_its_secret(vault, denied, path):
    for name in ("private", "open"):
        vault.write(f"kv/data/{name}/a", {"data": {"value": f"the {name} value"}})
    client = vault.with_policy(rule("*", "read") + rule(denied, "deny"))
    seen = []

    for each in ("kv/data/open/a", path):
        with suppress(RequestError):
            seen += re.findall(r"the \w+ value", str(client.read(each).data))

    assert seen == ["the open value"]


@pytest.mark.parametrize("name", ["mine/../other", "mine/./../other", "mine/%2e%2e/other", "mine//../other"])
@pytest.mark.parametrize("area", ["data", "metadata"])
def test_dots_in_a_path_delete_no_secret_outside_a_rule(vault, area, name):
    vault.write("kv/data/other", {"data": {"a": "b"}})
    client = vault.with_policy(rule("kv/+/mine/*", "delete"))

    with suppress(RequestError):
        client.delete(f"kv/{area}/{name}")

    assert vault.read("kv/data/other").data["data"] == {"a": "b"}


@pytest.mark.parametrize(
    "path",
    [
        *(f"{method}/role" for method in ("approle", "aws", "azure", "gcp", "jwt", "kubernetes")),
        *(
            "cert/certs",
            "cert/crls",
            "github/map/teams",
            "github/map/users",
            "ldap/groups",
            "ldap/users",
            "okta/groups",
            "radius/users",
            "userpass/users",
        ),
    ],
)
def test_a_denial_holds_for_another_case_of_a_name_of_an_auth_method(vault, path):
    vault.enable_auth(path.partition("/")[0])
    client = vault.with_policy(rule("auth/*", "delete") + rule(f"auth/{path}/prod", "deny"))

    with pytest.raises(PermissionDenied):
        client.delete(f"auth/{path}/Prod")


def test_a_rule_for_one_segment_reads_rolesets_but_issues_no_credentials(vault):
    vault.mount("gcp")
    client = vault.with_policy(rule("gcp/roleset/+", "read"))

    with pytest.raises(NotFound):
        client.read("gcp/roleset/a")
    for path in ("gcp/roleset/a/key", "gcp/roleset/a/token", "gcp/key/a", "gcp/token/a"):
        with pytest.raises(PermissionDenied):
            client.read(path)


def test_checks_of_policies_keep_no_memory(vault):
    client = vault.with_policy(rule("kv/data/+/a", "read"))

    def blocks_after(requests):
        for _ in range(requests):
            with pytest.raises(NotFound):
                client.read("kv/data/mine/a")
            with pytest.raises(PermissionDenied):
                client.read("kv/data/mine/b")
        gc.collect()
        return sys.getallocatedblocks()

    for thread in (each for each in threading.enumerate() if each.name == "import"):
        thread.join()  # The libraries of an earlier test's mounts would count.
    before = blocks_after(100)

    assert blocks_after(500) - before < 250


def log_in(vault, mount, **metadata):
    """Return a client with the policy `own` and the alias `al`, and its entity's id."""
    vault.write(f"auth/{mount}/role/a", {"role_id": "al", "token_policies": "own"})
    made = vault.write(f"auth/{mount}/role/a/secret-id", {"metadata": json.dumps(metadata)}).data
    auth = vault.write(f"auth/{mount}/login", {"role_id": "al", "secret_id": made["secret_id"]}).auth
    return vault.with_token(auth.client_token), auth.entity_id


def test_aliases_with_one_name_keep_their_own_metadata(vault):
    vault.enable_auth("approle", "first")
    vault.enable_auth("approle", "second")
    accessors = [vault.read(f"sys/auth/{mount}").data["accessor"] for mount in ("first", "second")]
    paths = [f"{n}/{{{{identity.entity.aliases.{each}.metadata.team}}}}" for n, each in enumerate(accessors)]
    vault.write("sys/policies/acl/own", {"policy": "".join(rule(path, "read") for path in paths)})
    client, entity_id = log_in(vault, "first", team="blue")
    vault.write("identity/entity-alias", {"name": "al", "mount_accessor": accessors[1], "canonical_id": entity_id})

    log_in(vault, "second", team="red")

    tried = ("0/blue", "0/red", "1/blue", "1/red")
    assert [path for path in tried if capabilities(client, path) == ["read"]] == ["0/blue", "1/red"]


@pytest.mark.parametrize("policy", ["root", "Root", " ROOT "])
def test_a_rejected_root_policy_does_not_stay_in_a_cached_entity(vault, policy):
    vault.enable_auth("approle")
    client, entity_id = log_in(vault, "approle")
    assert capabilities(client, "sys/mounts") == ["deny"]

    with pytest.raises(InvalidRequest, match="cannot contain root"):
        vault.write(f"identity/entity/id/{entity_id}", {"policies": [policy]})

    assert capabilities(client, "sys/mounts") == ["deny"]
    assert not vault.read(f"identity/entity/id/{entity_id}").data["policies"]


@pytest.mark.parametrize("holder", ["entity", "group", "token", "login"])
@pytest.mark.parametrize("name", ["./root", "a/../root", "/root", "root/", "root/.", "%72oot"])
def test_a_path_to_the_root_policy_grants_nothing(vault, name, holder):
    vault.enable_auth("approle")
    client, entity_id = log_in(vault, "approle")
    assert capabilities(vault, "sys/mounts") == ["root"]  # The policy is now in any cache.

    if holder == "entity":
        vault.write(f"identity/entity/id/{entity_id}", {"policies": [name]})
    elif holder == "group":
        vault.write("identity/group", {"policies": [name], "member_entity_ids": [entity_id]})
    elif holder == "token":
        client = vault.with_token(vault.write("auth/token/create", {"policies": [name]}).auth.client_token)
    else:
        vault.enable_auth("userpass")
        vault.write("auth/userpass/users/al", {"password": "pw", "token_policies": [name]})
        client = vault.login("auth/userpass/login/al", {"password": "pw"})

    held = client.read("auth/token/lookup-self").data
    assert name in held["policies"] + held.get("identity_policies", [])
    assert capabilities(client, "sys/mounts") == ["deny"]
    with pytest.raises(PermissionDenied):
        client.read("sys/mounts")


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize(("kind", "selector"), [("entity", "id"), ("entity", "external_id"), ("group", "id")])
def test_a_write_by_name_changes_no_other_entity_or_group(vault, kind, selector, exists):
    vault.write(f"identity/{kind}/name/other", {"external_id": "x"} if selector == "external_id" else {})
    if exists:
        vault.write(f"identity/{kind}/name/mine")
    before = vault.read(f"identity/{kind}/name/other").data
    client = vault.with_policy(rule(f"identity/{kind}/name/mine", "create", "update"))

    with pytest.raises(InvalidRequest) if selector == "external_id" else nullcontext():
        client.write(f"identity/{kind}/name/mine", {selector: before[selector], "policies": ["a"]})

    assert vault.read(f"identity/{kind}/name/other").data == before


def is_permitted(vault, policy, path, fields):
    try:
        vault.with_policy(policy).write(path, fields)
    except PermissionDenied:
        return False
    return True


MERGE = rule("identity/entity/merge", "update")


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        (MERGE, True),
        (rule("identity/entity/*", "update"), True),
        (rule("identity/entity/merge", "read", "sudo"), False),
        (
            "".join(rule(f"identity/entity{each}", "update", "delete", "sudo") for each in ("", "/id/*", "/name/*")),
            False,
        ),
        (rule("identity/*", "update") + rule("identity/entity/merge", "deny"), False),
        (MERGE + rule("identity/entity/name/boss", "deny"), False),
    ],
)
def test_a_merge_needs_a_grant_of_its_path_but_no_sudo(vault, policy, expected):
    own, boss = (vault.write(f"identity/entity/name/{name}").data["id"] for name in ("own", "boss"))
    fields = {"from_entity_ids": [own], "to_entity_id": boss}

    assert is_permitted(vault, policy, "identity/entity/merge", fields) == expected
    assert ("own" not in vault.list("identity/entity/name")) == expected


def entity_rule(condition="", name="*"):
    return f'path "identity/entity/name/{name}" {{\n capabilities = ["update"]\n {condition}\n}}\n'


@pytest.mark.parametrize(("is_source", "by_orphan"), [(True, False), (False, False), (True, True)])
@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        (MERGE, False),
        (MERGE + entity_rule("allowed_parameters = { metadata = [] }"), False),
        (MERGE + entity_rule('allowed_parameters = { policies = ["admin"] }'), False),
        (MERGE + entity_rule('denied_parameters = { policies = ["admin"] }'), False),
        (MERGE + rule("identity/entity/name/entity_*", "update"), False),
        (MERGE + rule("identity/entity/name/0*", "update"), False),
        (MERGE + entity_rule() + entity_rule("denied_parameters = { policies = [] }", "entity_*"), False),
        (rule("identity/entity/merge", "update", "sudo"), True),
        (MERGE + entity_rule(), True),
        (MERGE + rule("identity/entity/id/*", "update"), True),
        (MERGE + rule("identity/entity", "update"), True),
    ],
)
def test_a_merge_gives_its_caller_no_policy_that_it_could_not_set(vault, is_source, by_orphan, policy, expected):
    vault.write("sys/policy/desk", {"policy": policy + rule("auth/token/create-orphan", "update")})
    vault.write("sys/policy/admin", {"policy": rule("kv/*", "read")})
    vault.enable_auth("userpass")
    vault.write("auth/userpass/users/ada", {"password": "a long password", "token_policies": "desk"})
    login = vault.write("auth/userpass/login/ada", {"password": "a long password"}).auth
    boss, one, other = (vault.write("identity/entity").data["id"] for _ in range(3))
    vault.write("identity/group/name/admins", {"policies": ["admin"], "member_entity_ids": [boss]})
    client = vault.with_token(login.client_token)
    caller = vault.with_token(client.write("auth/token/create-orphan").auth.client_token) if by_orphan else client
    source, target = (login.entity_id, boss) if is_source else (boss, login.entity_id)

    with nullcontext() if expected else pytest.raises(PermissionDenied, match="your own entity"):
        caller.write("identity/entity/merge", {"from_entity_ids": [source], "to_entity_id": target})

    assert capabilities(client, "kv/data/a") == (["read"] if expected else ["deny"])
    client.write("identity/entity/merge", {"from_entity_ids": [one], "to_entity_id": other})


def can_tune(vault, policy):
    vault.enable_auth("userpass")
    return is_permitted(vault, policy, "sys/mounts/auth/userpass/tune", {"description": "a"})


@pytest.mark.parametrize(
    ("path", "granted", "expected"),
    [
        ("sys/mounts/auth/userpass/tune", ["update"], True),
        ("sys/mounts/*", ["update"], True),
        ("sys/mounts/auth/userpass/tune", ["read", "sudo"], False),
        ("sys/mounts/auth/other/tune", ["update", "sudo"], False),
        ("sys/mounts/+/tune", ["update", "sudo"], False),
        ("sys/auth/*", ["update", "sudo"], False),
    ],
)
def test_tuning_an_auth_method_as_a_mount_needs_a_grant_of_that_path_but_no_sudo(vault, path, granted, expected):
    assert can_tune(vault, rule(path, *granted)) == expected


@pytest.mark.parametrize(
    ("granted", "denied", "expected"),
    [
        ("*", "sys/auth/*", False),
        ("sys/*", "sys/auth/*", False),
        ("sys/mounts/*", "sys/auth/userpass/tune", False),
        ("sys/mounts/*", "sys/mounts/auth/*", False),
        ("sys/mounts/*", "sys/auth/*", False),
        ("sys/mounts/+/+/tune", "sys/auth/+/tune", False),
        ("sys/mounts/*", "sys/auth/other/*", True),
        ("sys/mounts/*", "sys/*", True),
        ("sys/mounts/auth/*", "sys/auth/*", True),
    ],
)
def test_a_denial_of_sys_auth_blocks_tuning_unless_the_grant_is_for_auth_methods(vault, granted, denied, expected):
    assert can_tune(vault, rule(granted, "update") + rule(denied, "deny")) == expected


def test_a_namespace_cannot_take_the_place_of_a_nested_mount(vault):
    vault.mount("kv", "team/kv")

    with pytest.raises(InvalidRequest):
        vault.write("sys/namespaces/team")


@pytest.mark.parametrize("name", ["root", "Root", "root/"])
def test_the_name_root_does_not_stand_for_the_containing_namespace(vault, name):
    vault.write("sys/namespaces/team", {"custom_metadata": {"a": "b"}})
    before = vault.read("sys/namespaces/team").data
    client = vault.in_namespace("team").with_policy(rule("sys/namespaces/*", "create", "update", "patch", "delete"))

    with suppress(RequestError):
        client.write(f"sys/namespaces/api-lock/lock/{name}")
    for change in (client.patch, client.write):
        with suppress(RequestError):
            change(f"sys/namespaces/{name}", {"custom_metadata": {"a": "changed"}})
    with suppress(RequestError):
        client.delete(f"sys/namespaces/{name}")
    vault.advance(1)

    assert vault.read("sys/namespaces/team").data == before


@pytest.mark.parametrize("name", ["../admin", "../../admin", "../root", "/admin", "../root/admin", "../{id}/admin"])
def test_the_name_of_a_policy_reaches_no_other_namespace(vault, name):
    rival_id = vault.write("sys/namespaces/rival").data["id"]
    vault.write("sys/namespaces/team")
    for namespace in ("", "rival"):
        owner = vault.in_namespace(namespace)
        owner.write("sys/policies/acl/admin", {"policy": rule("*", "read")})
        token = owner.write("auth/token/create", {"policies": ["admin"]}).auth.client_token
        owner.with_token(token).read("sys/mounts")  # The policy is now in the cache.
    team = vault.in_namespace("team")
    client = team.with_token(
        team.write("auth/token/create", {"policies": [name.format(id=rival_id)]}).auth.client_token
    )

    for namespace in ("", "rival", "team"):
        with pytest.raises(PermissionDenied):
            client.in_namespace(namespace).read("sys/mounts")
