"""engines/kubernetes, against an API server that keeps its objects in memory."""

import base64
import itertools
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.engines.kubernetes.cluster import object_name
from conclave.engines.kubernetes.engine import Kubernetes
from conclave.engines.kubernetes.roles import Role
from conclave.sdk.connectors import kubernetes_objects
from conclave.sdk.engine import Response, Storage
from tests.clients import Client, client, is_done, rejection
from tests.kubernetes.rights import allows, allows_request, documented_rules
from tests.support.certificates import CA, issue
from tests.support.fakes import data_of
from tests.support.outside import Asked, HttpResponse, OutsideServer, outside_server

RULES = 'rules:\n- apiGroups: [""]\n  resources: ["pods"]\n  verbs: ["list", "get"]\n'
PATH = re.compile(r"/(?:api|apis/[\w.]+)/v1(?:/namespaces/([^/]+)(?=/))?/([a-z]+)(?:/([^/]+))?(/token)?$")
NAME = re.compile(r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
RBAC = "rbac.authorization.k8s.io"
DOCUMENTED = documented_rules("guides/secrets/kubernetes.md")


class Api:
    """The objects of a cluster by kind, namespace and name.

    Attributes:
        granted_seconds: the longest life of a token; 0: as asked.
        forbidden: kinds that may not be touched.
        rules: the rights of the engine; by default those in the manual.
        unanswered: the kind whose creation succeeds, but is answered with 504.
    """

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str, str], dict[str, Any]] = {}
        for name, labels in {"test": {"stage": "test"}, "prod": {"stage": "prod"}}.items():
            self.objects["namespaces", "", name] = {"metadata": {"uid": name, "labels": labels}}
            self.objects["serviceaccounts", name, "default"] = {"metadata": {"uid": f"default-{name}"}}
        self.given = dict(self.objects)
        self.granted_seconds = 0
        self.asked: list[dict[str, Any]] = []
        self.forbidden = self.unanswered = ""
        self.rules = DOCUMENTED
        self.uids = (f"uid-{number}" for number in itertools.count())

    def made(self) -> dict[str, dict[str, Any]]:
        return {kind: value for (kind, _, name), value in self.objects.items() if (kind, _, name) not in self.given}

    def respond(self, asked: Asked) -> HttpResponse:
        if asked.headers.get("authorization") != "Bearer jwt":
            return 401, {"message": "Unauthorized", "reason": "Unauthorized"}
        found = PATH.match(asked.path)
        assert found is not None, asked.path
        namespace, kind, name, is_token = found.groups()
        if kind == self.forbidden or not allows_request(self.rules, asked.method, asked.path):
            return 403, {"message": f"{kind} is forbidden"}
        key = (kind, namespace or "", name)
        if name and key not in self.objects:
            return 404, {"kind": "Status", "reason": "NotFound", "message": f'{kind} "{name}" not found'}
        if is_token:
            return self.token(asked.body["spec"])
        if asked.method == "POST":
            return self.create((kind, namespace or "", asked.body["metadata"]["name"]), asked.body)
        return self.delete(key, asked.body) if asked.method == "DELETE" else (200, self.objects[key])

    def create(self, key: tuple[str, str, str], value: dict[str, Any]) -> HttpResponse:
        kind, _, name = key
        if "rules" in value and not allows(self.rules, "escalate", RBAC, kind):
            return 403, {"message": "attempting to grant RBAC permissions not currently held"}
        if "roleRef" in value and not allows(self.rules, "bind", RBAC, f"{value['roleRef']['kind'].lower()}s"):
            return 403, {"message": "attempting to grant RBAC permissions not currently held"}
        if kind == "serviceaccounts" and not NAME.fullmatch(name):
            return 422, {"message": "metadata.name: Invalid value"}
        if key in self.objects:
            return 409, {"message": "already exists"}
        value["metadata"]["uid"] = next(self.uids)
        self.objects[key] = value
        return (504, None) if kind == self.unanswered else (201, value)

    def delete(self, key: tuple[str, str, str], options: dict[str, Any]) -> HttpResponse:
        uid = self.objects[key]["metadata"]["uid"]
        if options.get("preconditions", {}).get("uid", uid) != uid:
            return 409, {"message": "Precondition failed"}
        found = self.objects[key] if options.get("dryRun") == ["All"] else self.objects.pop(key)
        is_pending = options.get("propagationPolicy") == "Foreground"
        return 200, found if is_pending else {"kind": "Status", "metadata": {}}

    def token(self, spec: dict[str, Any]) -> HttpResponse:
        self.asked.append(spec)
        seconds = spec["expirationSeconds"]
        if seconds < 600:
            return 422, {"message": "may not specify a duration less than 10 minutes"}
        claims = {"iat": 1000, "exp": 1000 + min(seconds, self.granted_seconds or seconds)}
        return 201, {"status": {"token": f"e30.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode()}.s"}}


class World:
    def __init__(self, vault: Client, api: Api, server: OutsideServer) -> None:
        self.vault, self.api, self.server = vault, api, server

    def role(self, name: str = "app", **fields: Any) -> Outcome:
        return self.vault.write(f"kubernetes/roles/{name}", {"allowed_kubernetes_namespaces": "test"} | fields)

    def ask(self, role: str = "app", **fields: Any) -> Response:
        response = self.vault.write(f"kubernetes/creds/{role}", fields)
        assert isinstance(response, Response), response
        assert response.lease is not None
        return response

    def revoke(self, response: Response) -> Outcome:
        assert response.lease is not None
        return self.vault.write("sys/leases/revoke", {"lease_id": response.lease.lease_id, "sync": True})

    @contextmanager
    def storage(self) -> Iterator[Storage]:
        view = self.vault.fake.view()
        yield view.mount_storage(self.vault.data("sys/mounts/kubernetes")["uuid"])
        if view.transaction.has_changes:
            self.vault.commit(view)

    def forget_uids(self) -> None:
        """Make the leases like those of an older version."""
        with self.storage() as storage:
            for name in storage.list("created"):
                storage.delete(f"created/{name}")


@pytest.fixture
def world() -> Iterator[World]:
    api = Api()
    with outside_server(api.respond) as server, client() as vault:
        assert is_done(vault.write("sys/mounts/kubernetes", {"type": "kubernetes"}))
        given = {"kubernetes_host": server.address, "service_account_jwt": "jwt", "disable_local_ca_jwt": True}
        assert is_done(vault.write("kubernetes/config", given))
        yield World(vault, api, server)


def test_a_token_of_an_existing_account_lives_as_the_role_says(world: World) -> None:
    world.role(
        service_account_name="default", token_default_ttl="20m", token_max_ttl="2h", token_default_audiences="a,b"
    )

    response = world.ask()

    assert data_of(response)["service_account_name"] == "default"
    assert world.api.asked == [{"expirationSeconds": 1200, "audiences": ["a", "b"]}]
    assert response.lease is not None
    assert (response.lease.duration_seconds, response.lease.renewable) == (1200, False)


def test_more_time_than_the_role_allows_is_capped_with_a_warning(world: World) -> None:
    world.role(service_account_name="default", token_max_ttl="2h")

    response = world.ask(ttl="9h")

    assert response.warnings == [
        "ttl of 9h0m0s is greater than the role's token_max_ttl of 2h0m0s; capping accordingly"
    ]
    assert world.api.asked[0]["expirationSeconds"] == 7200


@pytest.mark.parametrize(
    ("fields", "wide", "kinds"),
    [
        ({"kubernetes_role_name": "view", "kubernetes_role_type": "clusterrole"}, False, {"rolebindings"}),
        ({"kubernetes_role_name": "view", "kubernetes_role_type": "ClusterRole"}, True, {"clusterrolebindings"}),
        ({"generated_role_rules": RULES}, False, {"roles", "rolebindings"}),
        (
            {"generated_role_rules": RULES, "kubernetes_role_type": "ClusterRole"},
            True,
            {"clusterroles", "clusterrolebindings"},
        ),
    ],
)
def test_what_is_made_for_a_lease_ends_with_it(
    world: World, fields: dict[str, str], wide: bool, kinds: set[str]
) -> None:
    assert is_done(world.role(**fields, extra_labels="team=blue"))

    response = world.ask(cluster_role_binding=wide)

    made = world.api.made()
    assert made.keys() == kinds | {"serviceaccounts"}
    assert all(each["metadata"]["labels"]["team"] == "blue" for each in made.values())
    assert (
        made["serviceaccounts"]["metadata"]["ownerReferences"][0]["uid"] == next(iter(made.values()))["metadata"]["uid"]
    )
    assert is_done(world.revoke(response))
    assert world.api.made() == {}
    assert "GET" not in {asked.method for asked in world.server.asked}
    with world.storage() as storage:
        assert not storage.exists("created/")


@pytest.mark.parametrize("verbs", [[], ["get"]])
def test_a_lease_of_an_older_version_is_revoked_with_or_without_get(world: World, verbs: list[str]) -> None:
    world.api.rules = [rule | {"verbs": rule["verbs"] + verbs} for rule in DOCUMENTED]
    world.role(generated_role_rules=RULES)
    response = world.ask()
    world.forget_uids()

    assert is_done(world.revoke(response))

    assert world.api.made() == {}


@pytest.mark.parametrize("knows_uids", [True, False])
def test_an_object_that_has_replaced_one_of_the_lease_stays(world: World, knows_uids: bool) -> None:
    world.role(kubernetes_role_name="view", name_template="fixed")
    response = world.ask()
    world.api.objects["serviceaccounts", "test", "fixed"] = {"metadata": {"uid": "other"}}
    if not knows_uids:
        world.forget_uids()

    assert is_done(world.revoke(response))

    assert world.api.made().keys() == {"serviceaccounts"}


def test_the_rights_are_taken_away_even_if_the_account_cannot_be_deleted(world: World) -> None:
    world.role(generated_role_rules=RULES)
    response = world.ask()
    world.api.forbidden = "serviceaccounts"

    assert "deleting the ServiceAccount failed: 403" in rejection(world.revoke(response))

    assert world.api.made().keys() == {"serviceaccounts"}


@pytest.mark.parametrize("fault", ["forbidden", "unanswered"])
def test_a_failed_request_leaves_no_objects(world: World, fault: str) -> None:
    world.role(generated_role_rules=RULES)
    setattr(world.api, fault, "serviceaccounts")

    assert "creating the ServiceAccount failed" in rejection(world.vault.write("kubernetes/creds/app", {}))

    assert world.api.made() == {}


@pytest.mark.parametrize("knows_uids", [True, False])
@pytest.mark.parametrize(
    "body",
    [b"default backend - 404", {"reason": "NotFound", "message": "the server could not find the requested resource"}],
)
def test_a_lease_stays_while_the_address_does_not_lead_to_the_api(world, body, knows_uids):
    world.role(kubernetes_role_name="view")
    response = world.ask()
    if not knows_uids:
        world.forget_uids()
    world.server.respond = lambda _: (404, body)
    assert "404" in rejection(world.revoke(response))

    world.server.respond = world.api.respond

    assert is_done(world.revoke(response))
    assert world.api.made() == {}


def test_the_uids_of_a_failed_request_are_swept(world: World) -> None:
    world.role(kubernetes_role_name="view", name_template="default")
    world.vault.write("kubernetes/creds/app", {})
    now_ns = world.vault.fake.clock.wall_ns()

    with world.storage() as storage:
        (name,) = storage.list("created")
        Kubernetes().sweep(storage, f"created/{name}", now_ns)
        assert storage.exists("created/")
        Kubernetes().sweep(storage, f"created/{name}", now_ns + 7200 * 10**9)
        assert not storage.exists("created/")


@pytest.mark.parametrize("template", ["", "{{.RoleName}}@{{random 8}}"])
def test_any_name_of_a_role_gives_an_account(world: World, template: str) -> None:
    world.role("my_role", kubernetes_role_name="view", name_template=template)

    assert "my-role" in data_of(world.ask("my_role"))["service_account_name"]


@pytest.mark.parametrize(
    ("text", "name"), [("a.b-c", "a.b-c"), ("v-ann.-x", "v-ann--x"), ("_Jörg_", "j-rg"), ("a" * 252 + "-b", "a" * 252)]
)
def test_a_name_is_changed_only_if_kubernetes_would_reject_it(text: str, name: str) -> None:
    assert object_name(text) == name


def test_a_made_account_can_live_less_than_kubernetes_gives(world: World) -> None:
    world.role(kubernetes_role_name="view")

    response = world.ask(ttl="1m")

    assert response.lease is not None
    assert response.lease.duration_seconds == 60
    assert world.api.asked[0]["expirationSeconds"] == 600


def test_a_lease_is_no_longer_than_its_token(world: World) -> None:
    world.api.granted_seconds = 30
    world.role(kubernetes_role_name="view", token_default_ttl="1h")

    response = world.ask()

    assert response.lease is not None
    assert response.lease.duration_seconds == 30
    looked_up = world.vault.write("sys/leases/lookup", {"lease_id": response.lease.lease_id})
    assert data_of(looked_up)["ttl"] <= 30
    assert "is less than" in response.warnings[0]


def test_a_foreign_account_of_the_same_name_stays(world: World) -> None:
    world.role(kubernetes_role_name="view", name_template="default")

    assert "already exists" in rejection(world.vault.write("kubernetes/creds/app", {}))

    assert ("serviceaccounts", "test", "default") in world.api.objects


@pytest.mark.parametrize(
    ("role", "asked", "cause"),
    [
        ({"service_account_name": "default"}, {"kubernetes_namespace": "prod"}, "is not present in role's"),
        ({"service_account_name": "default"}, {"ttl": "1m"}, "less than 10 minutes"),
        ({"service_account_name": "none"}, {}, 'serviceaccounts "none" not found'),
        ({"allowed_kubernetes_namespaces": "*", "service_account_name": "a"}, {}, "'kubernetes_namespace' is required"),
        ({"generated_role_rules": RULES}, {"cluster_role_binding": True}, "a ClusterRoleBinding cannot ref a Role"),
    ],
)
def test_a_request_that_cannot_be_met_is_rejected_with_its_cause(
    world: World, role: dict[str, str], asked: dict[str, Any], cause: str
) -> None:
    assert is_done(world.role(**role))

    assert cause in rejection(world.vault.write("kubernetes/creds/app", asked))


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({}, "one (and only one) of"),
        ({"service_account_name": "a", "kubernetes_role_name": "b"}, "one (and only one) of"),
        ({"service_account_name": "a", "allowed_kubernetes_namespaces": ""}, "one (at least) of"),
        ({"service_account_name": "a", "token_default_ttl": "2h", "token_max_ttl": "1h"}, "cannot be greater than"),
        ({"generated_role_rules": "x"}, "failed to parse 'generated_role_rules'"),
        ({"generated_role_rules": "a: &a [*a]"}, "failed to parse 'generated_role_rules'"),
        ({"kubernetes_role_name": "a", "kubernetes_role_type": "x"}, "must be either 'Role' or 'ClusterRole'"),
        (
            {"service_account_name": "a", "allowed_kubernetes_namespace_selector": "[]"},
            "allowed_kubernetes_namespace_sel",
        ),
        ({"kubernetes_role_name": "a", "name_template": "{{.Nothing}}"}, "template"),
    ],
)
def test_a_role_that_contradicts_itself_is_rejected(world: World, fields: dict[str, str], cause: str) -> None:
    assert cause in rejection(world.role(**fields))


def test_the_rejection_of_rules_has_vaults_words_and_the_cause(world: World) -> None:
    assert rejection(world.role(generated_role_rules="x")).endswith("rbac/v1/Policy object")
    assert "Policy object: unknown key 'verb'" in rejection(world.role(generated_role_rules="rules: [{verb: get}]"))


@pytest.mark.parametrize("key", ["matchLabels", "matchlabels"])
def test_a_namespace_is_allowed_by_its_labels(world: World, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    selector = json.dumps({key: {"stage": "prod"}})
    world.role(generated_role_rules=RULES, allowed_kubernetes_namespace_selector=selector)
    assert is_done(world.role(allowed_kubernetes_namespaces=""))
    monkeypatch.delattr(kubernetes_objects, "read_yaml")  # the texts were parsed when they were written

    assert data_of(world.ask(kubernetes_namespace="prod"))["service_account_namespace"] == "prod"
    assert "does not match" in rejection(world.vault.write("kubernetes/creds/app", {"kubernetes_namespace": "test"}))


def test_the_texts_in_a_role_of_an_older_version_are_parsed(world: World) -> None:
    with world.storage() as storage:
        storage.put("role/app", Role(namespace_selector="MatchLabels: {stage: prod}", generated_role_rules=RULES))

    world.ask(kubernetes_namespace="prod")

    assert world.api.made()["roles"]["rules"] == [{"apiGroups": [""], "resources": ["pods"], "verbs": ["list", "get"]}]
    assert "does not match" in rejection(world.vault.write("kubernetes/creds/app", {"kubernetes_namespace": "test"}))


def test_a_token_with_a_line_break_is_rejected_when_it_is_written(world: World) -> None:
    response = rejection(world.vault.write("kubernetes/config", {"service_account_jwt": "hidden\nhidden"}))

    assert "service_account_jwt must be one line" in response
    assert "hidden" not in response


def test_the_address_reads_back_as_it_was_written(world: World) -> None:
    world.vault.write("kubernetes/config", {"kubernetes_host": f"{world.server.address}/"})
    world.vault.write("kubernetes/config", {"service_account_jwt": "jwt\r\n"})
    world.role(service_account_name="default")

    assert world.vault.data("kubernetes/config")["kubernetes_host"] == f"{world.server.address}/"
    assert world.ask()


def test_the_token_that_manages_the_cluster_is_not_shown(world: World) -> None:
    assert "jwt" not in str(world.vault.data("kubernetes/config")["kubernetes_host"])
    assert world.vault.data("kubernetes/config").keys() == {
        "disable_local_ca_jwt",
        "kubernetes_ca_cert",
        "kubernetes_host",
    }


def test_an_unreadable_ca_is_stored_with_a_warning_and_never_ignored(world: World) -> None:
    world.role(service_account_name="default")

    config = {"kubernetes_host": "https://127.0.0.1:1", "kubernetes_ca_cert": "text"}
    assert "PEM is expected" in str(world.vault.write("kubernetes/config", config))

    assert "PEM is expected" in rejection(world.vault.write("kubernetes/creds/app"))


def test_an_unreadable_ca_does_not_replace_a_usable_one(world: World) -> None:
    usable = issue("CN=Cluster", None, CA).pem
    world.vault.write("kubernetes/config", {"kubernetes_host": "https://127.0.0.1:1", "kubernetes_ca_cert": usable})

    assert "PEM is expected" in rejection(world.vault.write("kubernetes/config", {"kubernetes_ca_cert": "text"}))

    assert world.vault.data("kubernetes/config")["kubernetes_ca_cert"] == usable


@pytest.mark.parametrize("audiences", [None, []])
def test_no_audiences_mean_those_of_the_role(world: World, audiences: list[str] | None) -> None:
    world.role(service_account_name="default", token_default_audiences="a")

    world.ask(audiences=audiences)

    assert world.api.asked[0]["audiences"] == ["a"]


def test_outside_a_pod_an_address_is_needed(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    world.vault.delete("kubernetes/config")

    assert "kubernetes_host was unset" in rejection(
        world.vault.write("kubernetes/config", {"disable_local_ca_jwt": True})
    )
    assert "Missing environment variables: KUBERNETES_SERVICE_HOST" in rejection(world.vault.read("kubernetes/check"))
