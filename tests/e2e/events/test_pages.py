"""The guides to the audit log and to reports print what they show."""

import re

import pytest

from tests.support.harness import Cluster, environment
from tests.support.manual import DOCS, administrator, check_output, commands_of, follow

pytestmark = [pytest.mark.suite("events"), pytest.mark.programs("jq")]


@pytest.fixture(scope="module")
def variables(tmp_path_factory):
    home = tmp_path_factory.mktemp("pages")
    (logs := home / "vault-1").mkdir()
    device = re.findall(r"```hcl\n(.*?)```", (DOCS / "guides/operate/audit-chain.md").read_text("utf-8"), re.DOTALL)[0]
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    for node in cluster.nodes:
        node.configure(more_config=device.replace("/var/log/conclave", str(logs)))
    try:
        cluster.start()
        address = cluster.leader().address
        yield environment(home, VAULT_ADDR=address, VAULT_TOKEN=administrator(address, cluster.token))
    finally:
        cluster.stop()


@pytest.mark.parametrize("name", ["audit.md", "audit-chain.md", "reports.md", "unused-secrets.md"])
def test_the_commands_print_what_the_page_shows(name, variables):
    page = f"guides/operate/{name}"

    check_output(page, follow(commands_of(page).replace("/var/log/conclave", "vault-1"), variables).stdout)
