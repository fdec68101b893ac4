"""`application create` against a node. `tests/api/ui/guides/test_application.py` has more of the shared checks."""

import time
from itertools import count

import pytest

from conclave.client.api import Client
from conclave.client.errors import Rejected, ServerError
from conclave.client.settings import Settings
from tests.support.identity_provider import IdentityProvider
from tests.support.kubernetes_cluster import AUTHORITY, Cluster
from tests.support.outside import outside_server

pytestmark = pytest.mark.servers
NUMBERS = count()
CREATE = ("application", "create", "shop")
POD = ("-platform=kubernetes", "-service-account=cart", "-kubernetes-namespace=shop")


@pytest.fixture
def api(served, single):
    """Return the client of a new namespace, which the shell uses, too."""
    root, name = Client(Settings(single.nodes[0].address, single.token)), f"application-{next(NUMBERS)}"
    root.write(f"sys/namespaces/{name}")
    served.set(BAO_NAMESPACE=name)
    client = root.replaced(namespace=name)
    client.write("sys/mounts/secret", {"type": "kv-v2"})
    client.write("secret/data/bank/db", {"data": {"a": "b"}})
    return client


def state_of(api):
    return sorted(api.read("sys/auth").data), api.read("sys/policy").data


def logged_in(api, method="approle", **fields):
    if not fields:
        role = f"auth/{method}/role/shop"
        fields = api.read(f"{role}/role-id").data | {"secret_id": api.write(f"{role}/secret-id", {}).data["secret_id"]}
    return api.replaced(token=api.write(f"auth/{method}/login", fields).auth["client_token"])


def check_reads_only(api, application, folder="shop"):
    api.write(f"secret/data/{folder}/web", {"data": {"key": "value"}})
    assert application.read(f"secret/data/{folder}/web").data["data"] == {"key": "value"}
    with pytest.raises(Rejected, match="permission denied"):
        application.read("secret/data/bank/db")
    with pytest.raises(Rejected, match="permission denied"):
        application.write(f"secret/data/{folder}/web", {"data": {}})


@pytest.mark.parametrize(("flags", "folder"), [((), "shop"), (("-folder=team/prod/",), "team/prod")])
def test_the_application_logs_in_and_reads_only_its_folder(served, api, flags, folder):
    run = served(*CREATE, *flags, stdin="y\n", is_terminal=True)

    assert run.out.startswith(f"Success! The application shop can read secret/{folder}/.")
    assert "conclave read -field=role_id auth/approle/role/shop/role-id" in run.out
    check_reads_only(api, logged_in(api), folder)


def test_a_pod_logs_in_and_the_reviewers_token_is_in_no_output(served, api):
    cluster, now, file = Cluster(), int(time.time()), served.home / "reviewer.jwt"
    file.write_text("reviewer\n")
    with outside_server(cluster.respond) as web:
        flags = *POD, f"-kubernetes-host={web.address}", "-kubernetes-ca-cert=-", f"-token-reviewer-jwt=@{file}"
        runs = [served(*CREATE, *flags, last, stdin=AUTHORITY) for last in ("-dry-run", "-yes", "-yes")]
        jwt = cluster.token("shop/cart", aud=["conclave"], iat=now, exp=now + 600)

        check_reads_only(api, logged_in(api, "kubernetes", role="shop", jwt=jwt))
    assert [run.code for run in runs] == [0, 0, 0]
    assert "reviewer" not in str(runs)


def test_a_job_logs_in(served, api):
    provider = IdentityProvider(int(time.time()))
    claims = {"repository": "example/shop", "ref": "refs/heads/main", "event_name": "push", "aud": "conclave"}
    with outside_server(provider.respond) as web:
        provider.address = web.address
        flags = "-platform=github-actions", "-repository=example/shop", f"-issuer={web.address}"

        assert "auth/github-actions/login role=shop jwt=@FILE" in served(*CREATE, "-yes", *flags).out

        check_reads_only(api, logged_in(api, "github-actions", role="shop", jwt=provider.token(**claims)))
    assert served(*CREATE, *flags).out.startswith("Nothing is changed.")


@pytest.mark.parametrize(("flags", "code"), [(["-dry-run"], 0), ([], 1)])
def test_it_shows_the_steps_and_changes_nothing_without_consent(served, api, flags, code):
    before = state_of(api)

    run = served(*CREATE, "-folder=bank", *flags)

    assert (run.code, state_of(api)) == (code, before)
    assert (
        "Enable auth/approle/.\nCreate the role auth/approle/role/shop.\n"
        "Let it read secret/bank/. The folder secret/bank/ already has secrets.\n"
    ) in run.out + run.err


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["shop", "-platform=nomad"], "-platform must be one of approle, kubernetes"),
        (["shop", "-repository=a/b"], "-repository has no effect with -platform=approle"),
        (["shop", "-platform=kubernetes"], "-kubernetes-namespace is required for Kubernetes"),
        (["shop", *POD], "-kubernetes-host is required"),
        (["shop", *POD, "-service-account="], "-service-account must not be empty"),
        (["shop", *POD, "-token-reviewer-jwt=@missing"], "missing"),
        (["shop", "-engine=secrets"], "-engine must be a key/value engine"),
        (["shop", "-engine=cubbyhole"], "-engine must be a key/value engine"),
        (["shop", "-folder=secret/shop/"], "leave out secret/"),
        (["shop", "-folder=shop/../bank"], "-folder must be"),
        (["shop", "-folder=*"], "-folder must be"),
        (["shop", "-folder="], "-folder must not be empty"),
        (["shop", "-networks="], "-networks must not be empty"),
        (["shop", "-networks", " "], "-networks must not be empty"),
        (["shop", "-networks=,"], "-networks must be at least one network"),
        (["shop", "-networks=-"], "-networks must be at least one network"),  # an empty stdin
        (["shop", "-auth-path=token"], "-auth-path is in use"),
        ([""], "name must be"),
    ],
)
def test_bad_input_changes_nothing(served, api, words, said):
    before = state_of(api)

    run = served("application", "create", "-yes", *words)

    assert (run.code, state_of(api)) == (1, before)
    assert said in run.err


def test_it_can_be_repeated_while_the_application_runs(served, api):
    served(*CREATE, "-yes")
    application = logged_in(api)

    assert served(*CREATE).out.startswith("Nothing is changed. The application shop can read secret/shop/.")

    check_reads_only(api, application)


def test_it_finishes_after_an_interruption_between_role_and_grant(served, api, monkeypatch):
    write = Client.write

    def interrupted(client, path, data):
        if path == "sys/access/grant":
            raise ServerError("no leader")
        return write(client, path, data)

    with monkeypatch.context() as patch:
        patch.setattr(Client, "write", interrupted)
        assert served(*CREATE, "-yes").code == 2

    assert served(*CREATE, "-yes").code == 0
    check_reads_only(api, logged_in(api))


def test_another_application_with_the_name_does_not_get_the_folder(served, api):
    served(*CREATE, "-yes")

    assert "in use by a role" in served(*CREATE, "-yes", "-folder=bank").err

    check_reads_only(api, logged_in(api))


@pytest.mark.parametrize("path", ["auth/approle/*", "sys/policies/acl/*", "identity/*"])
def test_a_missing_right_is_found_before_any_write(served, api, path):
    rules = 'path "*" { capabilities = ["read", "list", "create", "update", "sudo"] }'
    rules += f'\npath "{path}" {{ capabilities = ["read"] }}'
    api.write("sys/policies/acl/some", {"policy": rules})
    served.set(BAO_TOKEN=api.write("auth/token/create", {"policies": ["some"]}).auth["client_token"])
    before = state_of(api)

    run = served(*CREATE, "-yes")

    assert (run.code, state_of(api)) == (2, before)
    assert f"may not write {path.rstrip('*')}" in run.err


def test_the_shown_commands_name_the_same_namespace(served, api):
    assert (
        f"conclave read -namespace={api.settings.namespace} "
        in served(*CREATE, "-yes", f"-ns={api.settings.namespace}").out
    )
