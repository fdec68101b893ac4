"""A pki mount with only the obvious fields keeps its limits, and publishes current CRLs."""

import datetime as dt

import pytest
from cryptography import x509
from msgspec import defstruct, structs

from conclave.core.leases.jobs import JobKind, Jobs
from conclave.core.state.versions import note_version
from conclave.engines.pki.issuance.roles import Role
from conclave.sdk.errors import InvalidRequest
from conclave.testing.server import Server
from tests.engines.pki.world import csr, parsed
from tests.support.risks import mend, unsafe

COVERS = ["engine pki"]
HOUR = 3600
ROLE = {"allowed_domains": "example.com", "allow_subdomains": True, "key_type": "ec"}


@pytest.fixture
def vault():
    with Server() as server:
        server.write("sys/mounts/pki", {"type": "pki", "config": {"max_lease_ttl": "87600h"}})
        server.write("pki/root/generate/internal", {"common_name": "Root", "key_type": "ec", "ttl": "87600h"})
        server.write("pki/roles/web", ROLE | {"ttl": "1h", "max_ttl": "72h"})
        yield server


def issue(vault, role="web", **fields):
    return vault.write(f"pki/issue/{role}", {"common_name": "www.example.com"} | fields).data


def now(vault):
    return dt.datetime.fromtimestamp(vault.now_ns // 10**9, dt.UTC)


def in_hours(vault, hours):
    return f"{now(vault) + dt.timedelta(hours=hours):%Y-%m-%dT%H:%M:%SZ}"


def crl(vault, name="crl"):
    return x509.load_pem_x509_crl(vault.read(f"pki/cert/{name}").data["certificate"].encode())


def revoked(vault):
    issued = issue(vault)
    vault.write("pki/revoke", {"serial_number": issued["serial_number"]})
    return parsed(issued).serial_number


def change_state(vault, change):
    fake = vault._running.fake
    view = fake.view()
    change(view, view.router.locate("pki/").mount.uuid)
    vault.run(fake.commit(view))


@pytest.mark.parametrize("name", ["example.org", "example.com", "www.example.com.evil.test"])
def test_another_name_is_rejected(vault, name):
    with pytest.raises(InvalidRequest, match="not allowed"):
        issue(vault, common_name=name)


@pytest.mark.parametrize("path", ["issue/web", "sign/web", "issuer/default/sign/web", "sign-verbatim/web"])
def test_max_ttl_limits_not_after(vault, path):
    fields = {"common_name": "www.example.com"} if path == "issue/web" else {"csr": csr("CN=www.example.com")}

    assert vault.write(f"pki/{path}", fields | {"not_after": in_hours(vault, 72)}).data
    with pytest.raises(InvalidRequest, match=r"max_ttl.*not_after_bound=permit"):
        vault.write(f"pki/{path}", fields | {"not_after": in_hours(vault, 73)})


def test_the_mount_limits_not_after_for_a_role_without_max_ttl(vault):
    vault.write("pki/roles/plain", ROLE)
    vault.write("sys/mounts/pki/tune", {"max_lease_ttl": "800h"})

    with pytest.raises(InvalidRequest, match="max_ttl"):
        issue(vault, "plain", not_after=in_hours(vault, 801))


def test_a_role_allows_only_loopback_addresses(vault):
    assert issue(vault, common_name="localhost", ip_sans="127.0.0.1,::1")
    with pytest.raises(InvalidRequest, match=r"allow_ip_sans.*allowed_ip_sans_cidr"):
        issue(vault, ip_sans="10.0.0.1")


@pytest.mark.parametrize("fields", [{"allow_ip_sans": True}, {"allowed_ip_sans_cidr": "10.0.0.0/8"}])
@pytest.mark.parametrize(("verb", "role"), [("write", "new"), ("write", "web"), ("patch", "web")])
def test_one_field_allows_other_addresses(vault, fields, verb, role):
    getattr(vault, verb)(f"pki/roles/{role}", ROLE | fields)

    assert issue(vault, role, ip_sans="10.0.0.1")


def test_allow_ip_sans_keeps_chosen_ranges(vault):
    vault.patch("pki/roles/web", {"allowed_ip_sans_cidr": "10.0.0.0/8"})

    vault.write("pki/roles/web", ROLE | {"allow_ip_sans": True})

    assert vault.read("pki/roles/web").data["allowed_ip_sans_cidr"] == ["10.0.0.0/8"]


def test_null_in_a_patch_restores_the_safe_defaults(vault):
    vault.patch("pki/roles/web", {"allow_ip_sans": True, "not_after_bound": "permit"})

    vault.patch("pki/roles/web", {"allow_ip_sans": None, "not_after_bound": None})

    assert not unsafe(vault)


def test_a_role_that_is_read_and_written_back_stays_safe(vault):
    vault.write("pki/roles/copy", vault.read("pki/roles/web").data)

    assert not unsafe(vault)


def test_a_write_keeps_the_restrictions_that_it_omits(vault):
    flags = ("allow_ip_sans", "allow_localhost", "allow_wildcard_certificates", "client_flag")
    strict = dict.fromkeys(flags, False) | {"not_after_bound": "forbid", "not_before_bound": "forbid", "max_ttl": HOUR}
    vault.write("pki/roles/web", ROLE | strict)

    role = vault.write("pki/roles/web", {"allowed_domains": "example.org"}).data

    assert strict.items() <= role.items()
    assert not role["allow_subdomains"]


@pytest.mark.parametrize(
    "limits",
    [
        {"key_usage": ["DigitalSignature"]},
        {"key_type": "ec", "key_bits": 384},
        {"key_type": "rsa", "key_bits": 4096},
        {"cn_validations": ["hostname"]},
        {"issuer_ref": "intermediate"},
        {"ttl": HOUR, "not_before_duration": 1},
        {"not_before": "2020-01-01T00:00:00Z"},
        {"use_csr_sans": False, "use_csr_common_name": False, "serial_number_source": "json"},
        {"generate_lease": True, "basic_constraints_valid_for_non_ca": True},
    ],
    ids=str,
)
def test_an_omission_never_widens_a_role(vault, limits):
    vault.write("pki/roles/new", limits)

    response = vault.write("pki/roles/new", {"allowed_domains": "example.org"})

    assert limits.items() <= response.data.items()
    assert any("keep their stored values" in each for each in response.warnings)


@pytest.mark.parametrize(
    "wide",
    [
        {"allow_any_name": True, "allowed_uri_sans": "*", "enforce_hostnames": False, "code_signing_flag": True},
        {"key_usage": []},
        {"key_usage": "DigitalSignature,KeyAgreement,KeyEncipherment,CertSign"},
        {"key_type": "any", "cn_validations": "disabled"},
        {"ttl": "90000h", "max_ttl": "90000h", "not_before_duration": HOUR},
        {"not_after": "2200-01-01T00:00:00Z"},
    ],
    ids=str,
)
def test_an_omission_removes_a_permission(vault, wide):
    vault.write("pki/roles/wide", wide)

    assert vault.write("pki/roles/wide", {}).data == vault.write("pki/roles/new", {}).data


def test_an_omitted_early_end_stays(vault):
    end = in_hours(vault, 2)
    vault.patch("pki/roles/web", {"not_after": end})

    assert vault.write("pki/roles/web", ROLE).data["not_after"] == end


def test_an_omitted_end_does_not_outlast_a_written_ttl(vault):
    vault.patch("pki/roles/web", {"not_after": in_hours(vault, 48)})

    assert not vault.write("pki/roles/web", ROLE | {"ttl": "1h"}).data["not_after"]


def test_another_key_type_gets_its_own_size(vault):
    vault.write("pki/roles/new", {"key_bits": 4096})

    assert vault.write("pki/roles/new", {"key_type": "ec"}).data["key_bits"] == 256


def test_a_write_keeps_an_issuer_from_being_outlived(vault):
    vault.patch("pki/issuer/default", {"leaf_not_after_behavior": "always_enforce_err"})

    issuer = vault.write("pki/issuer/default", {"issuer_name": "root"}).data

    assert issuer["leaf_not_after_behavior"] == "always_enforce_err"


def test_a_write_does_not_revive_a_retired_issuer(vault):
    vault.patch("pki/issuer/default", {"usage": "crl-signing"})

    assert "issuing" not in vault.write("pki/issuer/default", {"issuer_name": "old"}).data["usage"]


def test_an_older_role_works_until_the_command_of_the_report_mends_it(vault):
    fields = structs.asdict(Role(allow_any_name=True, key_type="ec", key_bits=256, max_ttl=HOUR))
    del fields["is_within_max_ttl"]
    record = defstruct("Older", list(fields))(**fields)
    change_state(vault, lambda view, uuid: view.mount_storage(uuid).put("roles/old", record))
    request = {"ip_sans": "10.0.0.1", "not_after": in_hours(vault, 1000)}
    assert issue(vault, "old", **request)
    before = vault.write("pki/roles/old", ROLE).data
    assert issue(vault, "old", **request)
    assert list(unsafe(vault)) == ["pki/roles/old"]

    mend(vault, "pki/roles/old")

    mended = {"allowed_ip_sans_cidr": ["127.0.0.0/8", "::1/128"], "not_after_bound": "max-ttl"}
    assert vault.read("pki/roles/old").data == before | mended
    assert not unsafe(vault)


@pytest.mark.parametrize(
    "settings",
    [{}, {"expiry": "2h"}, {"disable": True}, {"auto_rebuild": True, "auto_rebuild_grace_period": "0"}],
    ids=str,
)
def test_a_crl_never_expires(vault, settings):
    vault.write("pki/config/crl", settings)

    for _ in range(80):
        vault.advance(HOUR)

        assert crl(vault).next_update_utc > now(vault)


@pytest.mark.parametrize(
    ("settings", "name"),
    [({}, "crl"), ({"auto_rebuild": True}, "crl"), ({"auto_rebuild": True, "enable_delta": True}, "delta-crl")],
)
def test_revocations_are_published_within_seconds(vault, settings, name):
    vault.write("pki/config/crl", settings)

    serials = [revoked(vault) for _ in range(3)]
    vault.advance(3)

    assert [entry.serial_number for entry in crl(vault, name)] == serials


def test_an_upgrade_schedules_the_renewal_that_an_older_mount_lacks(vault):
    change_state(vault, lambda view, uuid: Jobs(view).drop(uuid, JobKind.TASK))
    vault.advance(100 * HOUR)
    assert crl(vault).next_update_utc < now(vault)

    change_state(vault, lambda view, _: note_version(view, "next"))
    vault.fail_over()

    for _ in range(2):
        assert crl(vault).next_update_utc > now(vault)
        vault.advance(100 * HOUR)


@pytest.mark.parametrize(
    "limits",
    [
        {"server_flag": False, "client_flag": False, "ext_key_usage": ["ClientAuth"]},
        {"server_flag": False, "client_flag": False, "code_signing_flag": True},
        {"not_after_bound": "ttl-limited", "ttl": HOUR},
    ],
)
def test_a_kept_restriction_keeps_the_fields_that_it_depends_on(vault, limits):
    vault.write("pki/roles/web", ROLE | limits)

    vault.write("pki/roles/web", ROLE)

    assert limits.items() <= vault.read("pki/roles/web").data.items()
