"""Service accounts and instances log in, against a mock of Google Cloud."""

import json

import jwt
import msgspec
import pytest

from conclave.client.cloud_logins import NoIdentity, login_body
from conclave.client.cloud_logins.gcp import GcpLogin
from conclave.client.errors import UsageError
from conclave.methods.gcp.importing import GcpImporter
from conclave.methods.gcp.tokens import OUTAGE_SECONDS_MAX, PAUSE_SECONDS, Instance, Proof
from conclave.providers.google.api import Access
from conclave.sdk.importing import SourceLogin
from tests.clients import auth_of, is_done, rejection
from tests.support.fakes import data_of
from tests.support.providers.google_cloud import ZONE, email_of, private_key
from tests.support.providers.google_fixtures import vault_and_google
from tests.system.replication.importing.test_translation import findings_of, mount

pytestmark = [pytest.mark.threads, pytest.mark.usefixtures("loopback_only")]

WEB = email_of("web")
AUDIENCE = "http://vault/web"
IAM = {"type": "iam", "bound_service_accounts": WEB}
GCE = {"type": "gce", "bound_projects": "shop"}
SERVICES = ("api", "iam", "crm", "compute")


class World:
    def __init__(self, vault, google):
        self.vault, self.google = vault, google
        self.config = google.config(*SERVICES)
        self.key_file = google.key_file(google.add_account("web"), 3)
        self.link = google.add_instance("web-1", tier="web")
        vault.write("sys/auth/gcp", {"type": "gcp"})
        assert is_done(vault.write("auth/gcp/config", self.config))

    def role(self, fields):
        self.vault.delete("auth/gcp/role/web")
        assert is_done(self.vault.write("auth/gcp/role/web", fields))

    def signed(self, number=3, **changes):
        claims = {"sub": WEB, "aud": AUDIENCE, "exp": int(self.google.now()) + 600} | changes
        header = {"kid": json.loads(self.key_file)["private_key_id"]}
        return jwt.encode(
            {name: each for name, each in claims.items() if each},
            jwt.Key.load(private_key(number), "RS256"),
            headers=header,
        )

    def identity(self, **changes):
        return self.google.identity(WEB, "web-1", AUDIENCE, **changes)

    def login(self, token):
        return self.vault.write("auth/gcp/login", {"role": "web", "jwt": token}, token="")

    def renew(self, auth):
        return self.vault.write("auth/token/renew-self", {}, token=auth.client_token)

    def alias(self, auth):
        return self.vault.data(f"identity/entity/id/{auth.entity_id}")["aliases"][0]


@pytest.fixture
def world(monkeypatch):
    with vault_and_google(monkeypatch) as (vault, google):
        yield World(vault, google)


def test_a_service_account_logs_in_until_it_is_disabled(world):
    world.role(IAM | {"token_policies": "web"})

    auth = auth_of(world.login(f"\ufeff{world.signed()}\r\n"))

    unique_id = world.google.accounts[WEB]["uniqueId"]
    assert auth.policies == ["default", "web"]
    assert auth.metadata == {
        "project_id": "shop",
        "role": "web",
        "service_account_email": WEB,
        "service_account_id": unique_id,
    }
    assert world.alias(auth)["name"] == world.vault.data("auth/gcp/role/web")["role_id"]
    assert auth_of(world.login(world.signed(sub=unique_id))).entity_id == auth.entity_id
    auth_of(world.renew(auth))
    world.google.accounts[WEB]["disabled"] = True
    assert "is disabled" in rejection(world.renew(auth))
    assert "is disabled" in rejection(world.login(world.signed()))


def test_invalid_tokens_are_rejected(world):
    world.role(IAM | {"bound_service_accounts": "*"})
    now = world.google.now()

    for token, reason in [
        ("", "jwt argument is required"),
        ("a.b", "three parts"),
        (world.signed(number=0), "signature"),
        (jwt.encode({"sub": WEB, "aud": AUDIENCE, "exp": now + 9}, None, "none", {"kid": "system"}), "algorithm"),
        (world.signed(sub=email_of("conclave")), "unable to get public key"),
        (world.signed(sub=email_of("nobody")), "unable to get public key"),
        (world.signed(iss="https://accounts.google.com"), "unable to get public key"),
        (world.signed(sub=f"../{WEB}"), "'sub' claim"),
        (world.signed(aud=None), "'aud' must end"),
        (world.signed(aud=[AUDIENCE, "http://vault/other"]), "'aud' must end"),
        (world.signed(exp=now - 61), "expired"),
        (world.signed(exp="soon"), "expired"),
        (world.signed(exp=now + 901), "expire within 900 seconds"),
        (world.signed(nbf=now + 300), "not yet valid"),
    ]:
        assert reason in rejection(world.login(token))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [({"bound_service_accounts": email_of("jobs")}, "not authorized"), ({"bound_projects": "bank"}, "bound projects")],
)
def test_a_role_that_no_longer_fits_ends_logins_and_renewals(world, fields, reason):
    world.role(IAM)
    auth = auth_of(world.login(world.signed()))

    world.vault.write("auth/gcp/role/web", fields)

    assert reason in rejection(world.login(world.signed()))
    assert reason in rejection(world.renew(auth))


def test_an_instance_must_be_within_all_bounds(world):
    groups = {f"zones/{ZONE}/instanceGroups/zonal": ["a", "b", world.link], f"zones/{ZONE}/instanceGroups/other": ["a"]}
    world.google.groups = groups | {"regions/europe-west1/instanceGroups/regional": [world.link]}
    zone, region = {"bound_zones": ZONE}, {"bound_regions": "europe-west1"}

    for fields in [
        {"bound_labels": "tier:web", "bound_service_accounts": WEB},
        {"bound_zones": f"https://www.googleapis.com/compute/v1/projects/shop/zones/{ZONE}"},
        zone | {"bound_instance_groups": "missing,other,zonal"},
        region | {"bound_instance_groups": "zonal"},
        region | {"bound_instance_groups": "regional"},
    ]:
        world.role(GCE | fields)
        assert auth_of(world.login(world.identity())).metadata["instance_name"] == "web-1"
    for fields, reason in [
        ({"bound_projects": "bank"}, "bound projects"),
        ({"bound_zones": "europe-west1-c"}, "bound zones"),
        ({"bound_regions": "europe-west10"}, "bound regions"),
        ({"bound_labels": "tier:web,env:"}, 'bound label "env:"'),
        ({"bound_service_accounts": email_of("jobs")}, "not authorized"),
        (zone | {"bound_instance_groups": "other,regional"}, "instance groups"),
    ]:
        world.role(GCE | fields)
        assert reason in rejection(world.login(world.identity()))


@pytest.mark.parametrize(
    ("change", "reason"), [({"status": "TERMINATED"}, "status"), ({"id": "1"}, "earlier instance")]
)
def test_a_stopped_or_replaced_instance_is_rejected(world, change, reason):
    world.role(GCE)
    auth = auth_of(world.login(world.identity()))
    auth_of(world.renew(auth))

    world.google.instances["web-1"] |= change

    assert reason in rejection(world.login(world.identity()))
    assert reason in rejection(world.renew(auth))


def test_only_googles_signature_proves_an_instance(world):
    world.role(GCE)
    claims = world.google.identity_claims(WEB, "web-1", AUDIENCE)

    assert "unable to get public key" in rejection(world.login(world.signed(google=claims["google"])))
    assert "GCE metadata" in rejection(world.login(world.identity(google=None)))
    assert "malformed" in rejection(world.login(world.identity(google={"compute_engine": {"zone": 1}})))
    assert world.google.asked.count("GET /api/oauth2/v1/certs") == 1


def test_an_instance_counts_as_its_account_unless_the_role_forbids_that(world):
    world.role(IAM | {"max_jwt_exp": "1h"})
    auth = auth_of(world.login(world.identity()))

    world.vault.write("auth/gcp/role/web", {"allow_gce_inference": False})

    assert "GCE inference" in rejection(world.login(world.identity()))
    assert "GCE inference" in rejection(world.renew(auth))


def test_aliases_metadata_and_groups_follow_the_settings(world):
    vault = world.vault
    vault.write("auth/gcp/config", {"iam_alias": "unique_id", "gce_alias": "instance_id", "gce_metadata": "zone"})
    group = data_of(vault.write("identity/group", {"type": "external", "policies": "folder"}))["id"]
    accessor = vault.data("sys/auth")["gcp/"]["accessor"]
    vault.write("identity/group-alias", {"name": "folder-7", "mount_accessor": accessor, "canonical_id": group})
    world.role(GCE | {"add_group_aliases": True})

    auth = auth_of(world.login(world.identity()))

    assert (world.alias(auth)["name"], auth.metadata) == ("gce-4711", {"zone": ZONE})
    assert auth.identity_policies == auth_of(world.renew(auth)).identity_policies == ["folder"]
    world.role(IAM)
    assert world.alias(auth_of(world.login(world.signed())))["name"] == world.google.accounts[WEB]["uniqueId"]


def test_a_failing_google_lets_nobody_in_and_throttling_is_retried(world):
    world.role(IAM)
    other = {"email": email_of("other"), "uniqueId": "1", "projectId": "shop"}

    for path, response in [
        ("/token", (400, {"error": "invalid_grant"})),
        ("/x509/", (200, b"<html>")),
        ("/x509/", (200, {json.loads(world.key_file)["private_key_id"]: "nonsense"})),
        ("GET /iam/", (200, {})),
        ("GET /iam/", (200, other)),
        ("GET /iam/", (302, None)),
        ("GET /iam/", (503, None)),
    ]:
        world.google.faults = [(path, response)] * 9
        assert rejection(world.login(world.signed())).startswith("Unavailable: Google Cloud cannot confirm")
    world.google.faults = [("/x509/", (429, None)), ("GET /iam/", (403, {"errors": [{"reason": "rateLimitExceeded"}]}))]
    auth_of(world.login(world.signed()))


@pytest.mark.parametrize("response", [(404, None), (200, b"<html>")])
def test_a_failed_fetch_of_googles_keys_is_repeated_only_after_a_pause(world, response):
    world.role(GCE)
    world.google.faults = [("/certs", response)]

    for _ in range(3):
        assert rejection(world.login(world.identity())).startswith("Unavailable")

    assert world.google.asked.count("GET /api/oauth2/v1/certs") == 1
    world.vault.fake.clock.advance(PAUSE_SECONDS + 1)
    auth_of(world.login(world.identity()))


@pytest.mark.parametrize(("age_seconds", "is_accepted"), [(PAUSE_SECONDS + 1, True), (OUTAGE_SECONDS_MAX + 1, False)])
def test_after_a_failed_fetch_a_cached_key_works_unless_it_is_too_old(world, age_seconds, is_accepted):
    world.role(GCE)
    auth_of(world.login(world.identity()))
    world.vault.fake.clock.advance(age_seconds)
    world.google.faults = [("/certs", (404, None))]

    assert rejection(world.login(world.signed())).startswith("Unavailable")

    assert is_done(world.login(world.identity())) == is_accepted


def test_accounts_and_labels_are_edited(world):
    vault = world.vault
    vault.write("auth/gcp/role/a", IAM)
    vault.write("auth/gcp/role/b", GCE | {"bound_labels": "a:1,b:2"})

    vault.write("auth/gcp/role/a/service-accounts", {"add": "1,2", "remove": WEB})
    vault.write("auth/gcp/role/b/labels", {"add": "c:3", "remove": "a"})

    assert vault.keys("auth/gcp/roles") == ["a", "b"]
    assert vault.data("auth/gcp/role/a")["bound_service_accounts"] == ["1", "2"]
    assert vault.data("auth/gcp/role/b")["bound_labels"] == {"b": "2", "c": "3"}
    for path, fields, reason in [
        ("a/service-accounts", {"remove": "1,2"}, "at least one service account"),
        ("a/labels", {"add": "a:1"}, "role is type 'iam'"),
        ("b/labels", {}, "at least one value"),
        ("c/labels", {"add": "a:1"}, "not found"),
        ("a", {"type": "gce"}, "cannot be changed"),
        ("a", {"bound_zones": ZONE}, "invalid args"),
        ("a", {"bound_service_accounts": "*,1"}, "wildcard"),
        ("a", {"max_jwt_exp": "61m"}, "60 minutes"),
        ("b", {"bound_label": "a:1"}, 'did you mean "bound_labels"'),
        ("b", {"bound_labels": "a=1"}, "invalid labels"),
        ("b", {"bound_instance_groups": "g"}, "region or zone"),
        ("c", {}, "cannot be empty"),
    ]:
        assert reason in rejection(vault.write(f"auth/gcp/role/{path}", fields))


def test_only_keys_of_service_accounts_are_credentials(world):
    before, key = world.vault.data("auth/gcp/config"), json.loads(world.key_file)

    for fields, reason in [
        *(
            ({"credentials": json.dumps(key | {"type": kind})}, "only the type")
            for kind in ("external_account", "authorized_user")
        ),
        ({"credentials": "key.json"}, "not its name"),
        ({"credentials": json.dumps(key | {"private_key": "hunter2"})}, "RSA key"),
        ({"credentials": json.dumps(key | {"client_email": "a/b@c"})}, "client_email"),
        ({"custom_endpoint": {"storage": world.google.address}}, "Available types"),
        ({"custom_endpoint": {"iam": f"{world.google.address}?a"}}, "without a login or a query"),
        ({"iam_metadata": "default,role"}, 'failed to parse iam metadata: "default" contains an unavailable'),
        ({"gce_alias": "name"}, "must be one of"),
    ]:
        message = rejection(world.vault.write("auth/gcp/config", fields))
        assert reason in message
        assert "hunter2" not in message
    assert world.vault.data("auth/gcp/config") == before
    assert before["client_email"] == email_of("conclave")
    assert "PRIVATE" not in str(before)


@pytest.mark.parametrize("changes", [{"private_key": "hunter2"}, {"client_email": None}])
def test_a_first_file_without_a_usable_key_is_stored_and_makes_no_call(world, changes):
    config = world.google.config()
    world.vault.write("sys/auth/new", {"type": "gcp"})

    written = world.vault.write(
        "auth/new/config", config | {"credentials": json.dumps(json.loads(world.key_file) | changes)}
    )

    assert "Google cannot be called" in written.warnings[0]
    assert "no usable key" in rejection(world.vault.write("auth/new/config/rotate-root"))
    assert not world.vault.write("auth/new/config", config).warnings


def test_addresses_are_googles_unless_they_are_replaced():
    access = Access(endpoints={"compute": "http://127.0.0.1:9/compute/v1/", "iam": "iam.example"})

    assert [access.address(each) for each in SERVICES] == [
        "https://www.googleapis.com",
        "https://iam.example",
        "https://cloudresourcemanager.googleapis.com",
        "http://127.0.0.1:9",
    ]
    assert access.token_address(None) == "https://oauth2.googleapis.com/token"


def test_logins_work_after_the_mounts_key_is_rotated(world):
    world.role(IAM)

    key_id = data_of(world.vault.write("auth/gcp/config/rotate-root", {}))["private_key_id"]

    assert list(world.google.accounts[email_of("conclave")]["keys"]) == [key_id]
    assert world.vault.data("auth/gcp/config")["private_key_id"] == key_id
    auth_of(world.login(world.signed()))


def test_the_client_gets_its_token_from_a_key_or_the_metadata_server(world, tmp_path, monkeypatch):
    monkeypatch.setattr("conclave.client.cloud_logins.gcp.time", type("Clock", (), {"time": world.google.now}))
    (tmp_path / "key.json").write_text(world.key_file, "utf-16")
    metadata = {"GCE_METADATA_HOST": world.google.address.removeprefix("http://")}

    for role, login, environment in [
        (IAM, GcpLogin.from_pairs({"role": "web", "credentials": world.key_file, "jwt_exp": "5m"}), {}),
        (IAM, GcpLogin.from_pairs({"role": "web", "jwt": world.signed()}), {}),
        (IAM, GcpLogin("iam", "web"), {"GOOGLE_APPLICATION_CREDENTIALS": str(tmp_path / "key.json")}),
        (GCE, GcpLogin.from_pairs({"role": "web"}), {}),
        (GCE, GcpLogin("gce", "web", service_account=WEB), {}),
    ]:
        world.role(role)
        auth_of(world.vault.write("auth/gcp/login", login_body(login, metadata | environment), token=""))
    with pytest.raises(NoIdentity, match="responds with 403"):
        login_body(GcpLogin("gce", "web", service_account="nobody"), metadata)
    with pytest.raises(NoIdentity, match="other types"):
        login_body(GcpLogin("iam", "web", '{"type": "external_account"}'), metadata)
    with pytest.raises(UsageError, match="role is required"):
        login_body(GcpLogin.from_pairs({}), metadata)


def test_vaults_records_are_imported(monkeypatch):
    with vault_and_google(monkeypatch) as (vault, google):
        key = json.loads(google.config()["credentials"])
        google.add_account("web")
        google.add_instance("web-1", tier="web")
        config = {
            "credentials": {name: each for name, each in key.items() if name not in ("type", "token_uri")},
            "gce_auth_metadata_handler": {"auth_metadata": ["zone"]},
            "iam_auth_metadata_handler": {"auth_metadata": None},
            **{f"{name}_custom_endpoint": f"{google.address}/{name}" for name in SERVICES},
        }
        role = {"role_id": "old-id", "role_type": "gce", "bound_zone": ZONE, "bound_labels": {"tier": "web"}}
        records = {"auth/gcp/config": config, "auth/gcp/role/web": role | {"policies": ["web"]}}

        assert vault.run(findings_of(vault.fake, mount("gcp/", "gcp", table="auth") | records)) == {}

        vault.write("auth/gcp/config", {"custom_endpoint": {"oauth2": f"{google.address}/oauth2"}})
        auth = auth_of(
            vault.write("auth/gcp/login", {"role": "web", "jwt": google.identity(WEB, "web-1", AUDIENCE)}, token="")
        )
        assert (auth.policies, auth.metadata) == (["default", "web"], {"zone": ZONE})
        assert vault.data(f"identity/entity/id/{auth.entity_id}")["aliases"][0]["name"] == "old-id"
        assert vault.data("auth/gcp/role/web")["bound_zones"] == [ZONE]


def test_an_imported_token_gets_the_proof_for_renewals_from_its_metadata(world):
    world.role(GCE)
    auth = auth_of(world.login(world.identity()))
    evidence = GcpImporter().import_login(None, SourceLogin("login", auth.metadata, {})).evidence

    proof = msgspec.json.decode(evidence, type=Proof)

    assert proof == Proof(
        "web", auth.metadata["service_account_id"], Instance("shop", ZONE, "4711", "web-1", 42, 1_700_000_000)
    )
    assert GcpImporter().import_login(None, SourceLogin("login", {"zone": ZONE}, {})).evidence == ""


def test_known_keys_of_google_work_for_a_day_without_a_refresh(world):
    world.role(GCE)
    auth_of(world.login(world.identity()))
    world.google.faults = [("/certs", (503, None))] * 20

    world.vault.pass_time(3600)
    auth_of(world.login(world.identity()))

    world.vault.pass_time(86_400)
    assert "cannot confirm" in rejection(world.login(world.identity()))
