"""`storage "etcd"`: Vault's keys and variables."""

import json

import pytest

from conclave.config.addresses import addresses
from conclave.config.display import banner, sanitized
from conclave.config.reader import ConfigError, load


@pytest.fixture
def read(tmp_path):
    def read(keys="", **environment):
        file = tmp_path / "node.hcl"
        file.write_text(f'storage "etcd" {{\n{keys}\n}}\nlistener "tcp" {{ tls_disable = true }}\n')
        return load([file], environment)

    return read


def test_vaults_keys_load_without_a_warning(read):
    loaded = read("""
        address = "https://a:2379, https://b:2380/"
        etcd_api = "v3"
        ha_enabled = "true"
        path = "my-vault/"
        sync = "false"
        username = "vault"
        password = "secret"
        tls_ca_file = "ca.pem"
        tls_cert_file = "cert.pem"
        tls_key_file = "key.pem"
        request_timeout = "7s"
    """)

    storage = loaded.config.storage
    assert loaded.warnings == ()
    assert storage.endpoints == ("https://a:2379", "https://b:2380")
    assert (storage.key_prefix, storage.sync, storage.request_timeout_seconds) == ("my-vault/", False, 7)


@pytest.mark.parametrize(
    ("keys", "urls"),
    [
        ("", ("http://127.0.0.1:2379",)),
        ('discovery_srv = "example.com"', ()),
        ('address = ["HTTP://a", "[::1]:1"]', ("http://a:2379", "http://[::1]:1")),
        ('address = "a:1"\ntls_ca_file = "ca.pem"', ("https://a:1",)),
        ('address = "unix:///run/etcd.sock"', ("unix:///run/etcd.sock",)),
    ],
)
def test_each_address_becomes_a_url_with_a_port(read, keys, urls):
    assert read(keys).config.storage.endpoints == urls


def test_variables_override_the_block(read):
    variables = {"ETCD_ADDR": "http://b:1", "ETCD_HA_ENABLED": "1", "ETCD_USERNAME": "u", "ETCD_PASSWORD": "p\n"}

    storage = read('address = "http://a:1"\nusername = "x"', **variables).config.storage

    assert (storage.endpoints, storage.ha_enabled) == (("http://b:1",), True)
    assert (storage.username, storage.password) == ("u", "p")


def test_variables_select_discovery(read):
    storage = read(ETCD_DISCOVERY_SRV="example.com", ETCD_DISCOVERY_SRV_NAME="vault").config.storage

    assert (storage.discovery_srv, storage.discovery_srv_name) == ("example.com", "vault")


def test_the_key_etcd_api_overrides_its_variable(read):
    assert read('etcd_api = "v3"', ETCD_API="2").config.storage.etcd_api == "v3"


def test_the_variable_for_rafts_directory_does_not_move_the_keys(read):
    assert read(VAULT_RAFT_PATH="/data").config.storage.key_prefix == "/vault"


@pytest.mark.parametrize(
    ("keys", "warning"),
    [
        ('lock_timeout = "15s"', "lock_timeout has no effect"),
        ("max_receive_size = 1000", "max_receive_size has no effect"),
        ("max_send_size = 1000", "max_send_size has no effect"),
        ('username = "vault"', "no effect without each other"),
        ('discovery_srv_name = "vault"', "no effect without discovery_srv"),
        ('address = "http://a:1"\ntls_ca_file = "ca.pem"', "without https://"),
    ],
)
def test_a_key_without_effect_is_reported(read, keys, warning):
    (found,) = read(keys).warnings

    assert warning in found


@pytest.mark.parametrize(
    ("keys", "environment", "problem"),
    [
        ('etcd_api = "v2"', {}, "'v2' is not one of v3"),
        ("", {"ETCD_API": "2"}, "ETCD_API: etcd_api"),
        ("", {"ETCD_HA_ENABLED": "perhaps"}, "ETCD_HA_ENABLED"),
        ('discovery_srv = "example.com"', {"ETCD_ADDR": "http://a:1"}, "not both"),
        ('tls_key_file = "key.pem"', {}, "needs tls_cert_file"),
        ('address = "http://a:1,ftp://b:1"', {}, "entry 2 is not a URL"),
        ('address = "http://a:65536"', {}, "entry 1 is not a URL"),
        ('address = "http://user:hunter2@a:1"', {}, "belongs in username and password"),
    ],
)
def test_an_invalid_block_is_rejected_in_one_line(read, keys, environment, problem):
    with pytest.raises(ConfigError, match=problem) as caught:
        read(keys, **environment)

    assert "\n" not in str(caught.value)
    assert "hunter2" not in str(caught.value)


def test_the_password_is_never_shown(read):
    config = read('username = "vault"\npassword = "hunter2"').config
    where = addresses(config, lambda: "10.0.0.1")

    assert "hunter2" not in json.dumps(sanitized(config, where)) + banner(config, where, {}) + repr(config)
