"""Each plugin in the real Vault's catalog is either served, or named as missing in the manual."""

import re
from pathlib import Path

import httpx
import pytest

from tests.agent.stand import dev_server
from tests.clients import client

pytestmark = pytest.mark.suite("providers")
PAGE = Path(__file__).resolve().parents[3] / "docs/reference/compatibility.md"
ROWS = {"auth": "auth methods", "secret": "secrets engines", "database": "database plugins"}


@pytest.fixture(scope="module")
def catalog_of_vault(tmp_path_factory):
    with dev_server(["vault"], tmp_path_factory.mktemp("vault")) as vault:
        url = f"{vault.address}/v1/sys/plugins/catalog"
        return httpx.get(url, headers={"X-Vault-Token": "root"}, trust_env=False).json()["data"]


@pytest.mark.parametrize("kind", ROWS)
def test_the_manual_names_exactly_what_is_missing(catalog_of_vault, kind):
    (cell,) = re.findall(rf"^\| {ROWS[kind]} \| (.*?) \|", PAGE.read_text("utf-8"), re.MULTILINE)
    with client() as vault:
        served = set(vault.data("sys/plugins/catalog")[kind])
        if kind == "secret":  # An older name is mounted, but is not in the catalog.
            served |= {"openldap"} if vault.write("sys/mounts/a", {"type": "openldap"}).data is None else set()

    missing = {name.removesuffix("-database-plugin") for name in set(catalog_of_vault[kind]) - served}

    assert set(re.findall(r"`([^`]+)`", cell)) == missing
