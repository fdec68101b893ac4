"""certbot, dehydrated, lego and Caddy get and renew certificates over HTTPS, with bindings. Run by `make suite NAME=acme`."""

import json
import socket
import ssl
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509

from tests.e2e.acme.client import names_of
from tests.e2e.acme.conftest import NAME, SETUP
from tests.e2e.acme.hosts import Hosts
from tests.e2e.acme.programs import running, shell
from tests.support.harness import conclave, environment, wait_until
from tests.support.outside import Asked, HttpResponse

pytestmark = pytest.mark.suite("acme")
ADDRESS = "https://127.0.0.1:8200"
Variables = dict[str, str]


@pytest.fixture
def variables(tmp_path: Path) -> Iterator[Variables]:
    """Start Conclave and the DNS server, and yield the environment of a client."""
    assert len(Path("/proc/net/route").read_text().splitlines()) <= 1, (
        "these tests need the namespace of `make suite NAME=acme`"
    )
    trust = ("VAULT_CACERT", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE")
    found = environment(
        tmp_path, **dict.fromkeys(trust, f"{tmp_path}/vault-ca.pem"), VAULT_ADDR=ADDRESS, VAULT_TOKEN="root"
    )
    server = conclave("server", "-dev-tls", f"-dev-tls-cert-dir={tmp_path}", "-dev-root-token-id=root")
    steps = SETUP | {
        "pki/config/cluster": {"path": f"{ADDRESS}/v1/pki"},
        "pki/config/acme": {"enabled": True, "eab_policy": "always-required"},
    }
    with Hosts(dns_port=53) as hosts, running(server, tmp_path / "conclave.log", "server started!", found):

        def add_record(asked: Asked) -> HttpResponse:
            hosts.records[asked.body["fqdn"].rstrip("."), "TXT"] = [asked.body["value"]]
            return 200, None

        hosts.web.respond = add_record  # the API of lego's DNS provider "httpreq"
        for path, fields in steps.items():
            shell(f"conclave write {path} -", found, json.dumps(fields))
        shell("conclave read -field=certificate pki/cert/ca > root.pem", found)
        eab = json.loads(shell("conclave write -f -format=json pki/roles/web/acme/new-eab", found))["data"]
        directory = f"{ADDRESS}/v1/pki/{eab['acme_directory']}"
        yield found | {"URL": directory, "KID": eab["id"], "KEY": eab["key"], "HTTPREQ_ENDPOINT": hosts.web.address}


def check_life(variables: Variables, file: str, *, issue: str, renew: str, revoke: str, name: str = NAME) -> None:
    certificates = []
    for command in (issue, renew):
        shell(f"{command}\nopenssl verify -x509_strict -purpose sslserver -CAfile root.pem {file}", variables)
        certificates.append(x509.load_pem_x509_certificate(Path(variables["HOME"], file).read_bytes()))
    shell(revoke, variables)
    crl = x509.load_pem_x509_crl(shell("conclave read -field=certificate pki/cert/crl", variables).encode())

    assert certificates[0] != certificates[1]
    assert names_of(certificates[0]) == names_of(certificates[1]) == {name}
    assert [each.serial_number for each in crl] == [certificates[1].serial_number]


def test_certbot(variables: Variables) -> None:
    certbot = "certbot --non-interactive --config-dir le --work-dir le --logs-dir le --server $URL"
    account = "--agree-tos --register-unsafely-without-email --eab-kid $KID --eab-hmac-key $KEY"
    file = f"le/live/{NAME}/cert.pem"
    check_life(
        variables,
        file,
        issue=f"{certbot} certonly {account} --standalone --http-01-address 127.0.0.1 -d {NAME}",
        renew=f"{certbot} renew --force-renewal --no-random-sleep-on-renew",
        revoke=f"{certbot} revoke --cert-path {file} --key-path le/live/{NAME}/privkey.pem; {certbot} unregister",
    )


def test_dehydrated(variables: Variables, tmp_path: Path) -> None:
    challenges = tmp_path / "www/.well-known/acme-challenge"
    challenges.mkdir(parents=True)
    (tmp_path / "config").write_text(f"CA=$URL EAB_KID=$KID EAB_HMAC_KEY=$KEY BASEDIR=$HOME WELLKNOWN={challenges}\n")
    web = [sys.executable, "-um", "http.server", "-b", "127.0.0.1", "-d", f"{tmp_path}/www", "80"]
    dehydrated, file = "dehydrated --config $HOME/config --ca $URL", f"certs/{NAME}/cert.pem"
    with running(web, tmp_path / "web.log", "Serving HTTP", variables):
        check_life(
            variables,
            file,
            issue=f"{dehydrated} --cron --accept-terms --domain {NAME}",
            renew=f"{dehydrated} --cron --force --domain {NAME}",
            revoke=f"{dehydrated} --revoke {file}",
        )


@pytest.mark.parametrize(
    ("name", "solver"),
    [
        (NAME, "--http --http.port 127.0.0.1:80"),
        (NAME, "--tls --tls.port 127.0.0.1:443"),
        ("*.acme.test", "--dns httpreq --dns.resolvers 127.0.0.1:53 --dns.disable-cp"),
    ],
    ids=["http-01", "tls-alpn-01", "dns-01"],
)
def test_lego(variables: Variables, name: str, solver: str) -> None:
    lego = f"lego --server $URL --accept-tos --email ops@acme.test --eab --kid $KID --hmac $KEY -d '{name}' {solver}"
    file = f".lego/certificates/{name.replace('*', '_')}.crt"
    renew = f"{lego} renew --days 99 --no-random-sleep"
    check_life(variables, file, issue=f"{lego} run", renew=renew, revoke=f"{lego} revoke", name=name)


@pytest.mark.parametrize("disabled", ["http", "tlsalpn"], ids=["tls-alpn-01", "http-01"])
def test_caddy(variables: Variables, tmp_path: Path, disabled: str) -> None:
    shell("conclave patch pki/roles/web ttl=25s", variables)  # Caddy renews in the last third of the lifetime.
    (tmp_path / "Caddyfile").write_text(f"""{{
        admin off
        ocsp_stapling off
        default_bind 127.0.0.1
        renew_interval 1s
        cert_issuer acme {{
            dir {{$URL}}
            test_dir {{$URL}}
            eab {{$KID}} {{$KEY}}
            email ops@acme.test
            disable_{disabled}_challenge
        }}
    }}
    {NAME} {{
        respond hello
    }}""")
    context, seen = ssl.create_default_context(cafile=tmp_path / "root.pem"), set()

    def has_served_two_certificates() -> bool:
        with suppress(OSError), context.wrap_socket(socket.socket(), server_hostname=NAME) as connection:
            connection.connect(("127.0.0.1", 443))
            seen.add(connection.getpeercert(binary_form=True))
        return len(seen) > 1

    caddy = ["caddy", "run", "--adapter", "caddyfile", "--config", f"{tmp_path}/Caddyfile"]
    with running(caddy, tmp_path / "caddy.log", "certificate obtained successfully", variables):
        assert wait_until(has_served_two_certificates, "Caddy has renewed its certificate")
