"""A write lifts only the restrictions that its client can mean to lift, and the response names them."""

from types import SimpleNamespace

import pytest
from hvac.api.secrets_engines import RabbitMQ, Ssh

from tests.clients import client

LIFTED = "this write has lifted these restrictions: "
CA = {"key_type": "ca", "allow_user_certificates": True}
CA_LIMITS = {
    "allowed_critical_options": "verify-required",
    "allowed_user_key_lengths": {"rsa": [4096]},
    "default_critical_options": {"force-command": "/usr/bin/backup"},
}
LIFETIMES = {"ttl": 60, "max_ttl": 600}
OTP = {"key_type": "otp", "default_user": "ada", "cidr_list": "10.0.0.0/8"}
OTP_LIMITS = {"exclude_cidr_list": "10.1.0.0/16"}
VHOSTS = '{"/": {"write": ".*"}}'
TOPICS = {"/": {"logs": {"write": "^app", "read": ""}}}
END = "2001-01-01T00:00:00Z"
LOOPBACK = ["127.0.0.0/8", "::1/128"]


def switches(value, names):
    return dict.fromkeys(names.split(), value)


# What Terraform's provider sends for a resource without arguments.
TERRAFORM_SSH = switches(
    False, "allow_user_certificates allow_host_certificates allow_bare_domains allow_subdomains allow_user_key_ids"
)
TERRAFORM_PKI = switches(
    False,
    "allow_any_name allow_bare_domains allow_glob_domains allow_subdomains allowed_uri_sans_template "
    "basic_constraints_valid_for_non_ca code_signing_flag email_protection_flag generate_lease no_store",
) | switches(
    True,
    "allow_ip_sans allow_localhost allow_wildcard_certificates client_flag enforce_hostnames require_cn server_flag "
    "use_csr_common_name use_csr_sans",
)


@pytest.fixture
def vault():
    with client() as vault:
        for engine in ("ssh", "pki", "rabbitmq", "nomad"):
            vault.write(f"sys/mounts/{engine}", {"type": engine})
        yield vault


@pytest.fixture
def adapter(vault):
    """Pass the requests of hvac's own methods to the vault."""
    return SimpleNamespace(post=lambda url, json: vault.write(url.removeprefix("/v1/"), json))


def lifted(response):
    """Return the restrictions that a response names as lifted."""
    lists = [each.removeprefix(LIFTED) for each in response.warnings if each.startswith(LIFTED)]
    return {name for each in lists for name in each.split(", ")}


# -- hvac --


@pytest.mark.parametrize(("role", "limits"), [(CA, CA_LIMITS | LIFETIMES), (OTP, OTP_LIMITS)])
def test_hvac_keeps_the_restrictions_for_which_it_has_no_argument(vault, adapter, role, limits):
    vault.write("ssh/roles/r", role | limits)

    response = Ssh(adapter).create_role("r", **role)

    assert limits.items() <= vault.data("ssh/roles/r").items()
    assert not lifted(response)


def test_hvac_is_not_taken_for_terraform_when_it_sends_no_null(vault, adapter):
    maps = switches({}, "default_critical_options default_extensions allowed_user_key_lengths")
    vault.write("ssh/roles/r", CA | CA_LIMITS)

    Ssh(adapter).create_role("r", **CA, **maps)

    assert vault.data("ssh/roles/r")["allowed_critical_options"] == "verify-required"


def test_hvac_lifts_a_restriction_with_a_value_and_removes_a_permission_without_one(vault, adapter):
    vault.write("ssh/roles/r", CA | CA_LIMITS | LIFETIMES | {"allowed_users": "*"})

    response = Ssh(adapter).create_role("r", **CA, max_ttl=0, default_critical_options={})

    role = vault.data("ssh/roles/r")
    assert (role["max_ttl"], role["default_critical_options"], role["allowed_users"]) == (0, {}, "")
    assert lifted(response) == {"max_ttl", "default_critical_options"}


def test_hvac_keeps_the_topic_rights_for_which_it_has_no_argument(vault, adapter):
    vault.write("rabbitmq/roles/r", {"vhosts": VHOSTS, "vhost_topics": TOPICS})

    RabbitMQ(adapter).create_role("r", vhosts=VHOSTS)

    assert vault.data("rabbitmq/roles/r")["vhost_topics"] == TOPICS


# -- Terraform, and writes that resemble its own --


@pytest.mark.parametrize(
    ("path", "limits", "write"),
    [
        ("ssh/roles/r", CA_LIMITS, TERRAFORM_SSH | CA),
        ("ssh/roles/r", OTP_LIMITS, TERRAFORM_SSH | OTP),
        ("pki/roles/r", {"not_after": END}, TERRAFORM_PKI),
        ("nomad/config/lease", LIFETIMES, {}),
    ],
)
def test_terraform_lifts_a_restriction_by_omitting_it_and_gets_a_warning(vault, path, limits, write):
    vault.write(path, write | limits)

    response = vault.write(path, write)

    assert not any(vault.data(path)[name] for name in limits)
    assert lifted(response) == limits.keys()
    assert not response.has_only_advice


@pytest.mark.parametrize(
    ("path", "write"), [("ssh/roles/r", TERRAFORM_SSH | CA | CA_LIMITS), ("pki/roles/r", TERRAFORM_PKI)]
)
def test_a_repeated_write_lifts_nothing(vault, path, write):
    vault.write(path, write)

    assert not lifted(vault.write(path, write))


def test_a_command_with_all_switches_is_not_taken_for_terraform(vault):
    vault.write("ssh/roles/r", CA | CA_LIMITS)

    vault.write("ssh/roles/r", {name: str(value).lower() for name, value in (TERRAFORM_SSH | CA).items()})

    assert CA_LIMITS.items() <= vault.data("ssh/roles/r").items()


def test_a_script_with_the_main_switches_is_not_taken_for_terraform(vault):
    main = switches(True, "allow_any_name allow_bare_domains allow_subdomains server_flag client_flag no_store")
    vault.write("pki/roles/r", {"not_after": END})

    vault.write("pki/roles/r", main)

    assert vault.data("pki/roles/r")["not_after"] == END


def test_terraform_keeps_the_address_ranges_that_its_plan_cannot_show(vault):
    vault.write("pki/roles/r", TERRAFORM_PKI)
    vault.write("pki/roles/r", TERRAFORM_PKI | {"allowed_ip_sans_cidr": LOOPBACK})

    vault.write("pki/roles/r", TERRAFORM_PKI)

    assert vault.data("pki/roles/r")["allowed_ip_sans_cidr"] == LOOPBACK


def test_terraform_allows_every_address_by_turning_the_switch_on(vault):
    vault.write("pki/roles/r", TERRAFORM_PKI | {"allow_ip_sans": False})

    vault.write("pki/roles/r", TERRAFORM_PKI)

    assert vault.data("pki/roles/r")["allowed_ip_sans_cidr"] == []


# -- written values --


def test_a_script_that_allows_every_address_gets_a_warning(vault):
    vault.write("pki/roles/r", {})

    response = vault.write("pki/roles/r", {"allow_ip_sans": True})

    assert response.data["allowed_ip_sans_cidr"] == []
    assert lifted(response) == {"allowed_ip_sans_cidr"}


@pytest.mark.parametrize(
    ("path", "role", "name", "value", "empty"),
    [
        ("ssh/roles/r", OTP, "exclude_cidr_list", "10.1.0.0/16", ""),
        ("ssh/roles/r", CA, "allowed_critical_options", "verify-required", ""),
        ("ssh/roles/r", CA, "max_ttl", 600, ""),
        ("rabbitmq/roles/r", {"vhosts": VHOSTS}, "vhost_topics", TOPICS, "{}"),
        ("rabbitmq/roles/r", {"vhosts": VHOSTS}, "vhost_topics", TOPICS, {}),
    ],
)
def test_an_empty_value_lifts_a_restriction_with_advice(vault, path, role, name, value, empty):
    vault.write(path, role | {name: value})

    response = vault.write(path, role | {name: empty})

    assert not vault.data(path)[name]
    assert lifted(response) == {name}
    assert response.has_only_advice


def test_a_stricter_value_is_not_called_lifted(vault):
    vault.write("pki/roles/r", {"max_ttl": 600})

    assert not lifted(vault.write("pki/roles/r", {"max_ttl": 60, "allow_localhost": False, "allow_ip_sans": False}))
