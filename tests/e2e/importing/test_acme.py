"""The real certbot goes on with its account after Conclave has taken over the source's address. Challenges use dns-01."""

import os
import sys
from pathlib import Path

import pytest
from cryptography import x509

from tests.e2e.acme.client import HEADERS
from tests.e2e.acme.hosts import Hosts
from tests.e2e.acme.programs import shell
from tests.e2e.importing.test_keys import crl_of, new_root

pytestmark = pytest.mark.suite("import")
NAME = "www.acme.test"
HOOK = """\
import os, urllib.request
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
opener.open(f"{os.environ['DNS_API']}/{os.environ['CERTBOT_VALIDATION']}")
"""


@pytest.fixture
def hosts():
    with Hosts() as running:

        def add_record(asked):
            running.records[f"_acme-challenge.{NAME}", "TXT"] = [asked.path[1:]]
            return 200, None

        running.web.respond = add_record
        yield running


def take_over_address(move):
    source, target = move.source, move.target
    source.stop()
    target.stop()
    target.node.configure(api_port=source.node.api_port)
    target.http.base_url = source.http.base_url
    target.start()


def test_certbot_renews_revokes_and_uses_an_old_binding(move, hosts, tmp_path):
    source, target = move.source, move.target
    source.write("sys/mounts/pki", type="pki", config={"allowed_response_headers": HEADERS})
    new_root(source, "root")
    source.write("pki/roles/web", allowed_domains="acme.test", allow_subdomains=True, key_type="any", ttl="10h")
    source.write("pki/config/cluster", path=f"{source.address}/v1/pki")
    source.write("pki/config/acme", enabled=True, eab_policy="always-required", dns_resolver=hosts.resolver)
    used, unused = (source.write("pki/roles/web/acme/new-eab")["data"] for _ in range(2))
    (tmp_path / "hook.py").write_text(HOOK)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    variables = {"HOME": str(tmp_path), "PATH": path, "DNS_API": hosts.web.address}

    def certbot(arguments, home="le"):
        places = f"--config-dir {home} --work-dir {home} --logs-dir {home}"
        shell(f"certbot -n {places} --server {source.address}/v1/pki/roles/web/acme/directory {arguments}", variables)

    def account(binding):
        return (
            f"--agree-tos --register-unsafely-without-email --eab-kid {binding['id']} --eab-hmac-key {binding['key']}"
        )

    challenge = f"--manual --preferred-challenges dns --manual-auth-hook 'python {tmp_path}/hook.py'"
    certbot(f"certonly {account(used)} {challenge} -d {NAME}")

    counts = move.run()["counts"]
    take_over_address(move)
    certbot("renew --force-renewal --no-random-sleep-on-renew")
    files = [tmp_path / f"le/archive/{NAME}/cert{number}.pem" for number in (1, 2)]
    for file in files:
        certbot(f"revoke --no-delete-after-revoke --cert-path {file}")
    certbot(f"register {account(unused)}", home="other")

    serials = {x509.load_pem_x509_certificate(file.read_bytes()).serial_number for file in files}
    assert {each.serial_number for each in crl_of(target, "root")} == serials
    assert (counts["acme_accounts"], counts["acme_bindings"], move.findings("pki/")) == (1, 1, {})
    accounts = [
        target.read(f"pki/acme/mgmt/account/keyid/{each}") for each in target.keys("pki/acme/mgmt/account/keyid")
    ]
    assert sorted(len(each["orders"]) for each in accounts) == [0, 2]
