"""Writing, finding and deleting policies, over a directory in memory."""

import pytest

from conclave.core.policy import store as policy_store
from conclave.core.policy.language import read_document
from conclave.core.policy.rules import ROOT_POLICY
from conclave.core.policy.store import PolicyStore, StoredPolicy
from conclave.core.state.view import AREA_POLICIES
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from tests.support.bare_views import at, bare_view, below, pause

TEXT = 'path "a" { capabilities = ["read"] }'
DOCUMENT = read_document(TEXT)
NOW = at(0)


@pytest.fixture
def view():
    return bare_view()


@pytest.fixture
def store(view):
    return PolicyStore.of(view)


@pytest.mark.parametrize("text", [TEXT, DOCUMENT])
@pytest.mark.parametrize(("expires_ns", "granted_ns"), [(0, 0), (at(60), NOW)])
def test_a_policy_is_read_as_it_was_written(store, text, expires_ns, granted_ns):
    written = store.write("/P/", text, NOW, expires_ns=expires_ns, ahead_ns=5)

    assert (
        store.read("P/")
        == written
        == StoredPolicy(
            "p", TEXT, 1, NOW - 5, expires_ns=expires_ns, packed_rules=DOCUMENT.packed_rules, granted_ns=granted_ns
        )
    )
    for policy in (written.parsed, store.load("p"), *store.load_all(["p"])):
        assert (policy.name, policy.rules, policy.expires_ns) == ("p", DOCUMENT.rules, expires_ns)


def test_a_write_does_not_parse_a_document_again(store):
    assert store.write("p", DOCUMENT, NOW).parsed.rules is DOCUMENT.rules


def test_stored_rules_count_instead_of_the_text(store):
    store.put(StoredPolicy("p", "words of a later release", 1, NOW, packed_rules=DOCUMENT.packed_rules))

    assert store.load("p").rules == DOCUMENT.rules


def test_a_document_without_stored_rules_is_parsed_as_its_release_did(store):
    store.put(StoredPolicy("p", TEXT.replace(" =", ":"), 1, NOW, expires_ns=at(60)))

    assert (store.load("p").rules, store.load("p").expires_ns) == (DOCUMENT.rules, at(60))


@pytest.mark.parametrize("name", ["P", "p/", "/p", " p", "%70", "Root", "root/", "rooted", "", "missing"])
def test_a_token_gets_a_policy_only_by_its_exact_name(store, name):
    store.write("p", DOCUMENT, NOW)

    assert (store.exists(name), store.load(name)) == (False, None)
    assert store.load_all([name, "p"]) == [store.load("p")]


def test_a_record_under_another_spelling_grants_nothing(store):
    store.put(StoredPolicy("P", TEXT, 1, NOW))  # No route could show or delete it.

    assert store.load("P") is None


def test_a_name_that_resembles_root_is_an_ordinary_one(store):
    store.write("rooted", DOCUMENT, NOW)

    assert store.load("rooted").rules == store.load_all(["rooted"])[0].rules == DOCUMENT.rules


def test_root_exists_without_a_document(store):
    assert store.exists("root")
    assert store.read("root") == StoredPolicy("root", "", 0, 0)
    assert [store.load("root")] == store.load_all(["root"]) == [ROOT_POLICY]


def test_a_child_namespace_has_neither_root_nor_the_policies_of_its_parent(store, view):
    store.write("p", DOCUMENT, NOW)

    assert PolicyStore.of(below(view)).load_all(["root", "p"]) == []


def test_each_name_has_a_record_of_its_own(store, view):
    records = {"a": "a", "a/b": "a%2Fb", "a%2fb": "a%252fb", "é": "%C3%A9", "x" * 512: "x" * 512}
    for name in records:
        store.write(name, DOCUMENT, NOW)

    assert sorted(store.names()) == sorted([*records, "root"])
    assert view.area(AREA_POLICIES).list() == sorted(records.values())


def test_the_built_in_policies_grant_only_this(store):
    own = "auth/token/renew-self auth/token/revoke-self sys/capabilities-self sys/leases/renew sys/leases/lookup sys/renew"
    tools = "sys/wrapping/wrap sys/wrapping/lookup sys/wrapping/unwrap sys/tools/hash sys/tools/hash/*"
    entity = ["identity/entity/id/{{identity.entity.id}}", "identity/entity/name/{{identity.entity.name}}"]
    ceiling = [
        "agent-registry/registration/entity_id/{{identity.entity.id}}",
        "policy/default",
        "policy/default-ceiling",
    ]

    store.create_defaults(NOW)

    assert {rule.path: rule.capabilities for rule in store.load("default").rules} == {
        **{path: {"update"} for path in f"{own} {tools}".split()},
        **{path: {"read"} for path in ("auth/token/lookup-self", "sys/internal/ui/resultant-acl", *entity)},
        "cubbyhole/*": {"create", "read", "update", "delete", "list"},
        "identity/oidc/provider/+/authorize": {"read", "update"},
    }
    assert [(rule.path, *rule.capabilities) for rule in store.load("default-ceiling").rules] == [
        (path, "read") for path in ceiling
    ]


def test_the_default_policy_can_be_changed(store):
    store.create_defaults(NOW)

    store.write("default", DOCUMENT, NOW, cas=1)

    assert store.load("default").rules == DOCUMENT.rules


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"name": "/Root"}, "cannot update"),
        ({"name": "response-wrapping"}, "cannot update"),
        ({"name": "/"}, "1 to 512"),
        ({"name": "x" * 513}, "1 to 512"),
        ({"text": ""}, "not supplied"),
        ({"expires_ns": 1}, "already elapsed"),
        ({"expires_ns": NOW}, "already elapsed"),
        ({"cas_required": True}, "required"),
        ({"cas": 1}, "did not match"),
    ],
)
def test_an_invalid_write_stores_nothing(store, fields, message):
    with pytest.raises(InvalidRequest, match=message):
        store.write(**{"name": "p", "text": TEXT, "now_ns": NOW} | fields)

    assert list(store.names()) == ["root"]


@pytest.mark.parametrize("cas", [None, -1, 0, 1, 3])
def test_check_and_set_stays_required_and_takes_only_the_current_version(store, cas):
    store.write("p", DOCUMENT, NOW, cas=-1, cas_required=True)
    store.write("p", DOCUMENT, NOW, cas=1)

    with pytest.raises(InvalidRequest, match="check-and-set"):
        store.write("p", DOCUMENT, NOW, cas=cas)


def test_check_and_set_can_be_turned_off(store):
    store.write("p", DOCUMENT, NOW, cas=0, cas_required=True)
    store.write("p", DOCUMENT, NOW, cas=1, cas_required=False)

    assert store.write("p", DOCUMENT, NOW).version == 3


def test_a_deletion_returns_the_name_only_if_the_policy_existed(store):
    store.write("a/b", DOCUMENT, NOW)
    assert store.exists("a/b")

    assert [store.delete(name) for name in ("/", "a", "A/B/", "a/b")] == ["", "", "a/b", ""]
    assert not store.exists("a/b")


@pytest.mark.parametrize("name", ["Root", "response-wrapping", "Default/", "default-ceiling"])
def test_a_built_in_policy_cannot_be_deleted(store, name):
    with pytest.raises(InvalidRequest, match="cannot delete"):
        store.delete(name)


@pytest.mark.parametrize(
    ("text", "weight"),
    [
        (TEXT + "\n" + TEXT.replace('"a"', '"+/+/{{identity.entity.id}}"'), 5),
        (TEXT.ljust(767), 2),
        (TEXT.ljust(768), 3),
    ],
    ids=["rules", "short text", "long text"],
)
def test_rules_wildcards_templates_and_length_give_the_weight(store, text, weight):
    assert store.write("p", text, NOW).weight == weight


def test_too_many_rules_deny_everything_instead_of_omitting_a_policy(store, monkeypatch):
    assert policy_store.TOKEN_RULES_MAX == 100_000  # as documented
    monkeypatch.setattr(policy_store, "TOKEN_RULES_MAX", 2)
    for name in "abc":
        store.write(name, DOCUMENT, NOW)
    assert len(store.load_all("ab")) == 2

    with pytest.raises(PermissionDenied, match="at most 2 rules"):
        store.load_all("abc")


@pytest.mark.parametrize(("now_ns", "exists"), [(at(60) - 1, True), (at(60), False)])
def test_a_policy_exists_until_its_expiry(store, view, now_ns, exists):
    store.write("p", DOCUMENT, NOW, expires_ns=at(60))

    view.now_ns = now_ns

    assert PolicyStore.of(view).exists("p") is exists
    assert PolicyStore(view, now_ns).exists("p") is exists


def test_an_expired_policy_is_found_on_request(store, view):
    store.put(StoredPolicy("p", TEXT, 1, 0, expires_ns=1))

    assert PolicyStore.of(view, with_expired=True).load("p").expires_ns == 1


def test_a_distant_expiry_is_cut_to_fit_the_record(store):
    assert store.write("p", DOCUMENT, NOW, expires_ns=2**70).expires_ns == 2**64 - 1


def test_a_pause_ends_only_the_policies_from_before_it(store, view):
    store.write("before", DOCUMENT, NOW, expires_ns=at(60))

    pause(view, 59)
    store.write("after", DOCUMENT, view.now_ns, expires_ns=at(60), ahead_ns=view.ahead_ns)

    assert PolicyStore.of(view).read("before") is None
    assert PolicyStore.of(view).load("after").expires_ns == at(60)


def test_a_policy_is_parsed_once_after_each_step_or_correction(store, view):
    store.write("p", DOCUMENT, NOW, expires_ns=at(60))

    for seconds, end in ((0, 60), (10, 50), (5, 45), (-15, 60)):
        pause(view, seconds)

        assert PolicyStore.of(view).load("p") is PolicyStore.of(view).load("p")
        assert PolicyStore.of(view).load("p").expires_ns == at(end)
