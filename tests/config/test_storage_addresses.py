"""Addresses and `ha_enabled` in every place where Vault reads them."""

import pytest

from conclave.config.reader import ConfigError, load, load_migration

PLACES = {
    "api_addr": "VAULT_API_ADDR VAULT_REDIRECT_ADDR VAULT_ADVERTISE_ADDR top.api_addr ha.redirect_addr "
    "ha.advertise_addr storage.redirect_addr storage.advertise_addr",
    "cluster_addr": "VAULT_CLUSTER_ADDR top.cluster_addr ha.cluster_addr storage.cluster_addr",
}
"""In order of precedence."""


def loaded(directory, *texts, **environment):
    for number, text in enumerate([*texts, 'listener "tcp" { tls_disable = true }']):
        (directory / f"{number}.hcl").write_text(text)
    return load([directory], environment)


@pytest.mark.parametrize("kind", ["raft", "etcd"])
@pytest.mark.parametrize(("key", "first"), [(key, n) for key in PLACES for n in range(len(PLACES[key].split()))])
def test_the_first_place_with_an_address_counts(tmp_path, kind, key, first):
    given = {place: f"https://n{n}:1" for n, place in enumerate(PLACES[key].split()) if n >= first}
    top, ha, storage = (
        "".join(f'{place.removeprefix(block)} = "{url}"\n' for place, url in given.items() if place.startswith(block))
        for block in ("top.", "ha.", "storage.")
    )

    found = loaded(
        tmp_path, top, f'ha_storage "consul" {{{ha}}}', f'storage "{kind}" {{{storage}path = "/a"}}', **given
    )

    assert getattr(found.config, key) == f"https://n{first}:1"
    assert "unknown" not in str(found.warnings)


@pytest.mark.parametrize(
    ("block", "has_peers"),
    [
        ('ha_storage "postgresql" { ha_enabled = "true" }', True),
        ('ha_backend "etcd" { ha_enabled = true }', True),
        ('ha_storage "raft" { path = "/a" }', True),
        ('{"ha_storage": [{"consul": {"address": "a:8500"}}]}', True),
        ('ha_storage "etcd" { ha_enabled = "false" }', False),
    ],
)
def test_ha_storage_connects_the_nodes(tmp_path, block, has_peers):
    found = loaded(tmp_path, block, 'backend "postgresql" {}')

    assert found.config.storage.has_peers is has_peers
    assert ["only its addresses and ha_enabled are used" in each for each in found.warnings] == [True]


def test_an_invalid_address_in_a_block_is_rejected_only_if_it_is_used(tmp_path):
    block = 'storage "etcd" {\n redirect_addr = "no address" }'

    assert loaded(tmp_path, block, VAULT_API_ADDR="https://a").warnings == ()
    with pytest.raises(ConfigError, match=r"0\.hcl:2.*redirect_addr: 'no address' is not a URL"):
        loaded(tmp_path, block)


@pytest.mark.parametrize(("top", "expected"), [("", "https://new:1"), ("https://top:1", "https://top:1")])
def test_a_migration_takes_the_cluster_address_of_its_destination(tmp_path, top, expected):
    (file := tmp_path / "migrate.hcl").write_text(f"""cluster_addr = "{top}"
        storage_source "etcd" {{ cluster_addr = "https://old:1", redirect_addr = "https://old:2" }}
        storage_destination "raft" {{ cluster_addr = "https://new:1", path = "/a" }}""")

    config, warnings = load_migration(file, {})

    assert (config.cluster_addr, warnings) == (expected, [])
