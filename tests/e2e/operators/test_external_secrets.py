"""External Secrets Operator, with the rights that its guide names.

The tests with the fixture `shop` make up the recording. Those with `unrecorded` come last, because they end it.
"""

import contextlib
import json
import os
import re
import secrets

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from tests.e2e.operators.kubernetes import NAMESPACE
from tests.e2e.operators.recorder import recorded
from tests.e2e.operators.site import WAIT_SECONDS_MAX
from tests.kubernetes.recording import RECORDINGS
from tests.support.harness import wait_until
from tests.support.manual import DOCS

pytestmark = pytest.mark.suite("operators")
GUIDE = "guides/pods/external-secrets.md"
RULES = [
    {"apiGroups": ["external-secrets.io", "generators.external-secrets.io"], "resources": ["*"], "verbs": ["*"]},
    {"apiGroups": [""], "resources": ["serviceaccounts/token"], "verbs": ["create"]},
]
VERSIONS = {
    "PushSecret": "external-secrets.io/v1alpha1",
    "VaultDynamicSecret": "generators.external-secrets.io/v1alpha1",
}
PUSHED = {"password": ' <&> "b"\né\U0001f511\\ ', "port": "5432", "options": '{"b": 1.0, "a": []}'}
"""If any of these came back changed, each refresh would write a new version."""
CACHE = "--enable-vault-token-cache"
TOKENS_MAX = 15
"""Each of three controllers can lose a token whenever a node stops, which happens five times."""


def grant_for(task):
    """Return the level and the path in a row of the guide's table."""
    (grant,) = re.findall(rf"^\| {task}.*\| `(.+?)`", (DOCS / GUIDE).read_text(), re.MULTILINE)
    return grant


def add_role(site, name, grant, namespace="", **settings):
    bound = {"bound_service_account_names": "cart", "bound_service_account_namespaces": NAMESPACE, "audience": "vault"}
    write(site, f"{namespace}auth/kubernetes/role/{name}", **bound | {"token_ttl": "1h"} | settings)
    site.shell(f"conclave access grant -yes kubernetes/{name} {grant}", VAULT_NAMESPACE=namespace)


def write(site, path, /, **fields):
    """Write through the shell, whose requests are recorded."""
    site.shell(f'echo "$FIELDS" | conclave write {path} -', FIELDS=json.dumps(fields))


def resource(kind, name, /, **spec):
    version = VERSIONS.get(kind, "external-secrets.io/v1")
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec}


def provider(site, role, **settings):
    return {
        "server": site.address or site.vault.address,
        "caProvider": {"type": "ConfigMap", "name": "conclave-ca", "key": "ca.crt"},
        "auth": {"kubernetes": {"role": role, "serviceAccountRef": {"name": "cart", "audiences": ["vault"]}}},
    } | settings


def add_store(site, name, role="", controller="", **settings):
    vault = provider(site, role or name, **{"path": "secret"} | settings)
    site.plane.apply(resource("SecretStore", name, controller=controller, provider={"vault": vault}))
    kubectl(site, "wait", "--for=condition=Ready", f"--timeout={WAIT_SECONDS_MAX}s", f"secretstore/{name}")


def external_secret(name, store, *sources, **spec):
    return resource("ExternalSecret", name, secretStoreRef={"name": store}, dataFrom=sources, **spec)


def generated(name, spec, **more):
    source = {"sourceRef": {"generatorRef": {"kind": "VaultDynamicSecret", "name": name}}}
    return resource("VaultDynamicSecret", name, **spec), resource("ExternalSecret", name, dataFrom=[source], **more)


def push_secret(name, *matches):
    """Push the Secret of the same name to the store of the same name."""
    source, data = {"secret": {"name": name}}, [{"match": each} for each in matches]
    return resource(
        "PushSecret", name, secretStoreRefs=[{"name": name}], selector=source, data=data, deletionPolicy="Delete"
    )


def plain_secret(name, data):
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "stringData": data,
    }


def kubectl(site, *arguments):
    return site.plane.run("kubectl", f"--namespace={NAMESPACE}", *arguments)


def status_of(site, name):
    return site.plane.json("get", f"--namespace={NAMESPACE}", name).get("status", {})


def wait_reason(site, name, reason):
    def has_reason():
        return [each["reason"] for each in status_of(site, name).get("conditions", ())] == [reason]

    wait_until(has_reason, f"{name} is {reason}", WAIT_SECONDS_MAX, poll_seconds=0.5)


def touch(site, *names):
    kubectl(site, "annotate", "--overwrite", *names, f"force-sync={secrets.token_hex(4)}")


def refresh(site, name):
    """Wait for one more successful refresh of an object that is in sync."""

    def version():
        return status_of(site, name).get("syncedResourceVersion")

    before = wait_until(version, f"{name} is in sync", WAIT_SECONDS_MAX, poll_seconds=0.5)
    touch(site, name)
    wait_until(lambda: version() != before, f"{name} is refreshed", WAIT_SECONDS_MAX, poll_seconds=0.5)


def stored(site, path):
    status, response = site.vault.leader().request("GET", path, token=site.vault.token)
    assert status in {200, 404}, response
    return response.get("data")


def operator(site, *flags):
    return site.operator(["external-secrets", "--metrics-addr=0", "--live-addr=0", *flags], RULES)


def remove_objects(site):
    kubectl(site, "delete", "externalsecrets,pushsecrets", "--all")
    kubectl(site, "delete", "secretstores", "--all")


def shorten(file):
    """Each refresh logs in, looks its token up and revokes it. Keep one such request for each namespace."""
    kept, seen = [], set()
    for each in map(json.loads, file.read_text().splitlines()):
        kind = each["request"], each["headers"].get("x-vault-namespace"), each["status"]
        if not (each["request"].endswith("-self") and kind in seen):
            kept.append(each)
        seen.add(kind)
    used = {each["headers"].get("x-vault-token") for each in kept}

    def is_needed(each):
        return not each["request"].endswith("/login") or each["response"]["auth"]["client_token"] in used

    file.write_text("".join(json.dumps(each) + "\n" for each in kept if is_needed(each)))


@pytest.fixture(scope="module")
def recording(site):
    """The guide, followed. Closing this ends the operator and the recording."""
    with contextlib.ExitStack() as stack:
        if os.environ.get("RECORD"):
            stack.callback(shorten, RECORDINGS / "external-secrets.jsonl")
        stack.enter_context(recorded(site, "external-secrets"))
        site.connect()
        site.add_database()
        site.add_ca()
        stack.enter_context(operator(site))
        stack.callback(remove_objects, site)
        site.follow(GUIDE)
        yield stack


@pytest.fixture
def shop(site, recording):
    del recording
    yield site
    kubectl(site, "delete", "externalsecrets", "--all")
    assert site.vault.refusals() == set()


@pytest.fixture
def unrecorded(site, recording):
    recording.close()
    yield site
    assert site.vault.refusals() == set()


def test_the_guide_delivers_a_secret_its_changes_and_a_database_account(shop):
    shop.wait_secret("db", password="correct-horse")
    assert shop.can_log_in(shop.wait_secret("reader"))

    shop.shell("conclave kv put secret/shop/db password=battery-staple")
    touch(shop, "externalsecret/db")

    shop.wait_secret("db", password="battery-staple")
    wait_until(lambda: len(shop.vault.tokens_of("shop")) == len(shop.database_accounts()), "only accounts keep tokens")


def test_it_reads_versions_and_metadata_and_finds_secrets_by_name_and_by_tag(shop):
    add_role(shop, "find", grant_for("`find`"))
    for name, key in (("mail", "first"), ("mail", "second"), ("eu/pay", "third"), ("eu/gone", "x"), ("us/gone", "x")):
        write(shop, f"secret/data/shop/keys/{name}", data={"key": key})
    write(shop, "secret/metadata/shop/keys/eu/pay", custom_metadata={"tier": "back"})
    # If the emptied folder were still listed, its 404 would count for the whole search.
    shop.shell("conclave kv delete secret/shop/keys/eu/gone; conclave kv metadata delete secret/shop/keys/us/gone")
    references = {
        "newest": {"key": "shop/keys/mail", "property": "key"},
        "oldest": {"key": "shop/keys/mail", "property": "key", "version": "1"},
        "version": {"key": "shop/keys/mail", "property": "current_version", "metadataPolicy": "Fetch"},
        "tier": {"key": "shop/keys/eu/pay", "property": "tier", "metadataPolicy": "Fetch"},
    }
    add_store(shop, "find")

    shop.plane.apply(
        external_secret("parts", "find", data=[{"secretKey": key, "remoteRef": to} for key, to in references.items()]),
        external_secret("named", "find", {"find": {"path": "shop/keys", "name": {"regexp": "mail|gone"}}}),
        external_secret("tagged", "find", {"find": {"path": "shop/keys", "tags": {"tier": "back"}}}),
    )

    assert shop.wait_secret("parts") == {"newest": "second", "oldest": "first", "version": "2", "tier": "back"}
    assert shop.wait_secret("named") == {"shop_keys_mail": '{"key":"second"}'}
    assert shop.wait_secret("tagged") == {"shop_keys_eu_pay": '{"key":"third"}'}


def test_it_pushes_only_changes_with_check_and_set_and_deletes_what_it_has_pushed(shop):
    add_role(shop, "push", grant_for("`PushSecret`"))
    write(shop, "secret/config", cas_required=True)
    add_store(shop, "push", checkAndSet={"required": True})
    whole = {"remoteRef": {"remoteKey": "shop/whole"}}
    part = {"secretKey": "password", "remoteRef": {"remoteKey": "shop/part", "property": "password"}}

    def versions():
        return [stored(shop, f"secret/metadata/shop/{name}")["current_version"] for name in ("whole", "part")]

    shop.plane.apply(plain_secret("push", PUSHED), push_secret("push", whole, part))
    refresh(shop, "pushsecret/push")
    assert (stored(shop, "secret/data/shop/whole")["data"], versions()) == (PUSHED, [1, 1])

    shop.plane.apply(plain_secret("push", PUSHED | {"port": "6432"}))
    refresh(shop, "pushsecret/push")
    assert (stored(shop, "secret/data/shop/whole")["data"]["port"], versions()) == ("6432", [2, 1])

    kubectl(shop, "delete", "pushsecret/push")
    assert [stored(shop, f"secret/metadata/shop/{name}") for name in ("whole", "part")] == [None, None]
    write(shop, "secret/config", cas_required=False)


def test_it_pushes_reads_finds_and_deletes_in_kv_1(shop):
    shop.shell("conclave secrets enable kv")
    add_role(shop, "plain", "manage kv/shop/")
    add_store(shop, "plain", path="kv", version="v1")
    shop.plane.apply(plain_secret("plain", PUSHED), push_secret("plain", {"remoteRef": {"remoteKey": "shop/db"}}))
    refresh(shop, "pushsecret/plain")

    found = {"find": {"path": "shop", "name": {"regexp": "db"}}}
    shop.plane.apply(external_secret("copy", "plain", {"extract": {"key": "shop/db"}}, found))

    assert json.loads(shop.wait_secret("copy", **PUSHED)["shop_db"]).items() >= PUSHED.items()
    kubectl(shop, "delete", "pushsecret/plain")
    assert stored(shop, "kv/shop/db") is None
    requests = [each["request"] for each in shop.vault.audit_records('"kv/shop/db"') if each["type"] == "request"]
    assert [each["operation"] for each in requests if each["operation"] != "read"] == ["create", "delete"]


def test_its_generator_issues_a_certificate(shop):
    add_role(shop, "web", grant_for("certificates"))
    request = {"path": "pki/issue/web", "method": "POST", "parameters": {"common_name": "shop.example.com"}}

    shop.plane.apply(*generated("web", request | {"provider": provider(shop, "web")}))

    data = shop.wait_secret("web")
    certificate = x509.load_pem_x509_certificate(data["certificate"].encode())
    certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(data["issuing_ca"].encode()))
    assert certificate.public_key() == load_pem_private_key(data["private_key"].encode(), None).public_key()


def test_a_store_in_a_namespace_logs_in_there_or_in_the_root_namespace(shop):
    shop.shell("conclave namespace create team; conclave secrets enable -namespace=team -path=secret kv-v2")
    write(shop, "team/secret/data/shop/db", data={"password": "of-the-team"})
    shop.connect(VAULT_NAMESPACE="team")
    add_role(shop, "inside", "read secret/shop/", namespace="team/")
    add_role(shop, "outside", "read team/secret/shop/")
    add_store(shop, "inside", namespace="team", readYourWrites=True, forwardInconsistent=True)
    add_store(shop, "outside", namespace="team", auth=provider(shop, "outside")["auth"] | {"namespace": ""})

    shop.plane.apply(*(external_secret(name, name, {"extract": {"key": "shop/db"}}) for name in ("inside", "outside")))

    assert shop.wait_secret("inside") == shop.wait_secret("outside") == {"password": "of-the-team"}
    wait_until(lambda: not shop.vault.tokens_of("outside"), "it has revoked its tokens")
    wait_until(lambda: not stored(shop, "team/auth/token/accessors?list=true"), "it has revoked those in the namespace")


@pytest.mark.parametrize(
    ("name", "loss"),
    [("deleted", "conclave kv delete deleted/db"), ("moved", "conclave secrets move moved elsewhere")],
    ids=["deleted", "moved"],
)
def test_only_the_default_deletion_policy_keeps_a_secret_that_is_not_found(unrecorded, name, loss):
    site, kept = unrecorded, f"{name}-kept"
    site.shell(f"conclave secrets enable -path={name} kv-v2; conclave kv put {name}/db password=one")
    add_role(site, name, f"read {name}/db")
    with operator(site):
        add_store(site, name, path=name)
        source = {"extract": {"key": "db"}}
        site.plane.apply(
            external_secret(kept, name, source),
            external_secret(name, name, source, target={"deletionPolicy": "Delete"}),
        )
        assert site.wait_secret(name) == site.wait_secret(kept)

        site.shell(loss)
        touch(site, "externalsecrets", "--all")

        wait_reason(site, f"externalsecret/{name}", "SecretDeleted")
        wait_reason(site, f"externalsecret/{kept}", "SecretSyncedError")
        assert (site.secret(name), site.secret(kept)) == ({}, {"password": "one"})
        remove_objects(site)


@contextlib.contextmanager
def two_operators(site):
    """Keep Secrets in sync with and without the token cache. One 404 would delete them, or push a new version."""
    sources = {
        "": {"extract": {"key": "shop/year/db"}},
        "-found": {"find": {"path": "shop/year", "name": {"regexp": "."}}},
    }
    often = {"refreshInterval": "2s", "target": {"deletionPolicy": "Delete"}}
    grant = grant_for("`PushSecret`")
    add_role(site, "uncached", grant)
    add_role(site, "cached", grant, token_ttl="75s")  # It replaces a token that has less than a minute left.
    with operator(site, "--controller-class=uncached"), operator(site, "--controller-class=cached", CACHE):
        for name in ("uncached", "cached"):
            add_store(site, name, controller=name)
            site.plane.apply(*(external_secret(name + end, name, source, **often) for end, source in sources.items()))
        push = push_secret("uncached", {"remoteRef": {"remoteKey": "shop/pushed"}})
        push["spec"] |= {"refreshInterval": "2s", "selector": {"secret": {"name": "source"}}}
        site.plane.apply(plain_secret("source", PUSHED), push)
        yield
        remove_objects(site)


def generate_accounts(site):
    """As the guide says, tokens and accounts last for two refresh intervals."""
    statements = site.vault.call("GET", "database/roles/reader")["creation_statements"]
    write(site, "database/roles/report", db_name="shop", creation_statements=statements, default_ttl="20s")
    add_role(site, "report", "use database/roles/report", token_ttl="20s")
    spec = {"path": "database/creds/report", "provider": provider(site, "report"), "controller": "cached"}
    site.plane.apply(*generated("report", spec, refreshInterval="10s"))


def assert_changes_arrive(site):
    password, before = secrets.token_hex(4), site.secret("report")
    site.vault.insist(site.vault.leader(), "PUT", "secret/data/shop/year/db", {"data": {"password": password}})
    for name in ("uncached", "cached"):
        site.wait_secret(name, password=password)
        site.wait_secret(f"{name}-found", shop_year_db=f'{{"password":"{password}"}}')

    def has_new_account():
        return (account := site.secret("report")) != before and site.can_log_in(account)

    wait_until(has_new_account, "a new account works", WAIT_SECONDS_MAX, poll_seconds=0.5)


def distribute(site, bundle):
    kubectl(site, "patch", "configmap/conclave-ca", "--patch", json.dumps({"data": {"ca.crt": bundle}}))
    touch(site, "secretstore/cached")


def test_no_secret_is_emptied_or_goes_stale_and_nothing_piles_up_in_a_year(unrecorded):
    site, vault = unrecorded, unrecorded.vault
    write(site, "secret/data/shop/year/db", data={"password": "first"})

    with two_operators(site):
        generate_accounts(site)
        first_account = site.wait_secret("report")["username"]
        with site.watched("uncached", "uncached-found", "cached", "cached-found", "report"):
            assert_changes_arrive(site)
            first_tokens = set(vault.tokens_of("cached"))
            with vault.leader_killed():
                assert_changes_arrive(site)
            with vault.leader_sealed():
                assert_changes_arrive(site)
            vault.replace_ca(lambda bundle: distribute(site, bundle))
            assert_changes_arrive(site)
            wait_until(lambda: first_tokens.isdisjoint(vault.tokens_of("cached")), "tokens expire", WAIT_SECONDS_MAX, 2)
            assert_changes_arrive(site)
        assert first_tokens
        assert first_account not in site.database_accounts()
        assert stored(site, "secret/metadata/shop/pushed")["current_version"] == 1
        assert len(vault.tokens_of("cached")) <= TOKENS_MAX

    assert len(vault.tokens_of("uncached")) <= TOKENS_MAX
    wait_until(lambda: not (vault.tokens_of("report") or vault.leases_of("database/creds/report")), "the leases expire")
    assert [name for name in site.database_accounts() if "report" in name] == []
