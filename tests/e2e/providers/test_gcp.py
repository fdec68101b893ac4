"""Real processes of Conclave with a mock of Google Cloud: the command, the agent, the pages and `operator import -from`.

The real Vault takes no part, because it calls Google's own token address whatever its configuration says.
"""

import base64
import json
import subprocess

import httpx
import pytest
from google.auth.transport.requests import Request
from google.oauth2.service_account import Credentials

from tests.agent.stand import dev_server
from tests.engines.gcp.world import KEYS, ROLESET
from tests.support.harness import conclave, environment
from tests.support.providers.google_cloud import SCOPE, email_of, google_cloud
from tests.support.ui import Person, text_of

pytestmark = pytest.mark.suite("providers")
WEB = email_of("web")


@pytest.fixture(scope="module")
def google():
    with google_cloud() as mock:
        mock.add_account("web")
        mock.add_instance("web-1", tier="web")
        yield mock


@pytest.fixture(scope="module")
def variables(google):
    """Return the environment with which Google's library finds its default credentials, and nothing but the mock."""
    return {
        "GCE_METADATA_HOST": google.address.removeprefix("http://"),
        "CLOUDSDK_API_ENDPOINT_OVERRIDES_IAMCREDENTIALS": f"{google.address}/iamcredentials/",
        "NO_GCE_CHECK": "true",
    }


@pytest.fixture(scope="module")
def server(google, variables, tmp_path_factory):
    directory, config = tmp_path_factory.mktemp("server"), google.config("api", "iam", "crm", "compute")
    (directory / "key.json").write_text(google.key_file(google.add_account("node")))
    settings = variables | {"GOOGLE_APPLICATION_CREDENTIALS": directory / "key.json"}
    with dev_server(["env", *(f"{name}={each}" for name, each in settings.items()), *conclave()], directory) as server:
        server.write("sys/auth/gcp", type="gcp")
        server.write("auth/gcp/config", custom_endpoint=config["custom_endpoint"])  # with the node's credentials
        server.write("auth/gcp/role/jobs", type="iam", bound_service_accounts=WEB)
        server.write("auth/gcp/role/web", type="gce", bound_projects="shop", bound_labels="tier:web")
        server.write("sys/mounts/gcp", type="gcp")
        del config["custom_endpoint"]["api"]
        server.write("gcp/config", **config, ttl=600)
        server.write("gcp/roleset/app", **ROLESET | KEYS)
        yield server


@pytest.fixture
def run(google, variables, server, tmp_path):
    (tmp_path / "own.json").write_text(google.key_file(WEB, 1))
    (tmp_path / "other.json").write_text(google.key_file(email_of("node"), 1))

    def run(*arguments, **more):
        settings = environment(tmp_path, **variables | {"VAULT_ADDR": server.address} | more)
        done = subprocess.run(
            conclave(*arguments), capture_output=True, text=True, check=False, cwd=tmp_path, env=settings, timeout=60
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


def read(server, path, holder="root"):
    return httpx.get(f"{server.address}/v1/{path}", headers={"X-Vault-Token": holder}).json()["data"]


@pytest.mark.parametrize(
    ("options", "more"),
    [
        (["role=web"], {}),
        (["role=jobs", "credentials=@own.json"], {}),
        (["role=jobs", "credentials=@other.json", f"service_account={WEB}"], {}),
        (["role=jobs", f"service_account={WEB}"], {"GOOGLE_APPLICATION_CREDENTIALS": "other.json"}),
    ],
)
def test_the_command_logs_in(run, options, more):
    shown = run("login", "-method=gcp", "-format=json", *options, **more)

    assert json.loads(shown)["auth"]["metadata"]["service_account_email"] == WEB


@pytest.mark.parametrize("settings", [{"type": "gce", "role": "web"}, {"type": "iam", "role": "jobs", "jwt_exp": 5}])
def test_the_agent_logs_in(run, server, tmp_path, settings):
    sink = {"type": "file", "config": {"path": "token"}}
    config = {"auto_auth": {"method": [{"type": "gcp", "config": settings}], "sink": [sink]}}
    (tmp_path / "agent.json").write_text(json.dumps(config))

    run("agent", "-config=agent.json", "-exit-after-auth", GOOGLE_APPLICATION_CREDENTIALS="own.json")

    assert read(server, "auth/token/lookup-self", (tmp_path / "token").read_text())["meta"]["role"] == settings["role"]


@pytest.mark.usefixtures("loopback_only")
def test_googles_library_accepts_a_generated_key(server, google):
    file = json.loads(base64.b64decode(read(server, "gcp/roleset/app/key")["private_key_data"]))
    assert file["token_uri"].startswith(google.address)
    credentials = Credentials.from_service_account_info(file, scopes=[SCOPE])

    credentials.refresh(Request())

    assert google.tokens[credentials.token][0] == read(server, "gcp/roleset/app")["service_account_email"]


def test_the_pages_show_the_records_and_no_secret(server):
    with Person(server.address) as person:
        person.sign_in("root")
        pages = [person.get(path) for path in ("gcp/", "gcp/config", "gcp/roleset/app", "auth/gcp/role/web")]

    assert [page.status_code for page in pages] == [200] * 4
    assert "Generate a key" in text_of(pages[2])
    assert not [page for page in pages if "PRIVATE KEY" in page.text]


def test_settings_and_roles_are_copied_from_a_running_server(run, server, google, tmp_path):
    google.asked.clear()
    with dev_server(conclave(), tmp_path) as target:
        tokens = {"VAULT_TOKEN": "root", "CONCLAVE_FROM_TOKEN": "root"}

        report = run("operator", "import", f"-from={server.address}", VAULT_ADDR=target.address, **tokens)

        for path in ("auth/gcp/config", "auth/gcp/role/web", "auth/gcp/role/jobs", "gcp/config"):
            assert read(target, path) | {"role_id": ""} == read(server, path) | {"role_id": ""}
    assert "gcp/roleset/app" in report
    assert google.asked == []
