"""The libraries of external keys."""

import pytest

from conclave.config.reader import ConfigError, load


@pytest.fixture
def file(tmp_path):
    file = tmp_path / "node.hcl"
    file.write_text('storage "inmem" {}\nlistener "tcp" { tls_disable = true }\npkcs11_aliases = { a = "/a.so" }')
    return file


def test_the_variable_replaces_the_aliases_of_a_file(file):
    assert load([file], {}).config.pkcs11_aliases == {"a": "/a.so"}
    assert load([file], {"BAO_PKCS11_ALIASES": "b=/b.so, c=/c.so"}).config.pkcs11_aliases == {
        "b": "/b.so",
        "c": "/c.so",
    }


def test_a_path_needs_a_name(file):
    with pytest.raises(ConfigError, match="NAME=VALUE"):
        load([file], {"BAO_PKCS11_ALIASES": "/b.so"})
