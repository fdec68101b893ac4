"""Other people's TLS clients. Each trusts `ca.pem` in `home`, and returns a response or an error for each address."""

import os
import subprocess
import sys
from unittest.mock import patch

from playwright.sync_api import Error

from tests.e2e.ui import browser
from tests.support.harness import environment
from tests.support.programs import program

PATH = "/v1/sys/seal-status"
_HVAC = "import hvac, sys; print(hvac.Client(sys.argv[1], verify='ca.pem').sys.read_seal_status())"
_JAVA = """\
import java.net.URI;
import java.net.http.*;

class Get {
    public static void main(String[] arguments) throws Exception {
        for (var address : arguments) {
            var request = HttpRequest.newBuilder(URI.create(address)).build();
            try (var client = HttpClient.newHttpClient()) {
                System.out.println(client.send(request, HttpResponse.BodyHandlers.ofString()).body().strip());
            } catch (java.io.IOException error) {
                System.out.println(error);
            }
        }
    }
}
"""


def _run(home, name, *arguments, **variables):
    command, variables = [program(name), *arguments], environment(home, **variables)
    done = subprocess.run(command, env=variables, cwd=home, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def curl(home, addresses):
    return [_run(home, "curl", "-sS", "--cacert", "ca.pem", each + PATH) for each in addresses]


def vault(home, addresses):
    return [_run(home, "vault", "status", "-format=json", "-ca-cert=ca.pem", VAULT_ADDR=each) for each in addresses]


def hvac(home, addresses):
    return [_run(home, sys.executable, "-c", _HVAC, each) for each in addresses]


def java(home, addresses):
    (home / "Get.java").write_text(_JAVA)
    _run(home, "keytool", "-importcert", "-noprompt", "-file", "ca.pem", "-keystore", "trust", "-storepass", "public")
    options = [
        "-XX:TieredStopAtLevel=1",
        "-Djavax.net.ssl.trustStore=trust",
        "-Djavax.net.ssl.trustStorePassword=public",
    ]
    return _run(home, "java", *options, "Get.java", *(each + PATH for each in addresses)).splitlines()


def chromium(home, addresses):
    (home / ".pki/nssdb").mkdir(parents=True)
    _run(home, "certutil", "-d", "sql:.pki/nssdb", "-N", "--empty-password")
    _run(home, "certutil", "-d", "sql:.pki/nssdb", "-A", "-t", "C,,", "-n", "conclave", "-i", "ca.pem")
    with patch.dict(os.environ, HOME=str(home)), browser.chromium() as started:
        page = started.new_page()
        return [_visit(page, each + PATH) for each in addresses]


def _visit(page, address):
    try:
        return page.goto(address).text()
    except Error as error:
        return str(error)


WRONG_NAME = {
    curl: "no alternative certificate subject name",
    vault: "certificate is valid for",
    hvac: "Hostname mismatch",
    java: "No subject alternative DNS name",
    chromium: "ERR_CERT_COMMON_NAME_INVALID",
}
"""The clients, and how each rejects a name that the certificate lacks."""
