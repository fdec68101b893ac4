"""The three applications run side by side through all tests, with TTLs of seconds."""

import re
import time
from contextlib import ExitStack

import pytest

from tests.e2e.libraries.applications import LANGUAGES, build, running
from tests.e2e.libraries.deployment import (
    PASSWORD_LETTERS,
    POD_VARIABLES,
    SET_UP,
    TOKEN_SECONDS_MAX,
    TTL_SECONDS,
    deployed,
)
from tests.support.harness import WAIT_SECONDS_MAX, wait_until
from tests.support.kubernetes_cluster import AUTHORITY, Cluster
from tests.support.manual import blocks_of
from tests.support.outside import outside_server

pytestmark = [pytest.mark.suite("libraries"), pytest.mark.programs("psql")]

LOGIN, ACCOUNT = "auth/approle/login", "database/creds/reader"
RENEWALS = "auth/token/renew-self", "sys/leases/renew"
HELD_MAX = 4 * len(LANGUAGES)
"""Old tokens and accounts overlap with new ones. An application that got one for each retry would soon hold fifteen."""
SECRETS = re.compile(rf"correct-horse|hvs\.|eyJ|[{PASSWORD_LETTERS}]{{20}}")


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    directory = tmp_path_factory.mktemp("checkout")
    for language in LANGUAGES:
        build(language, directory)
    return directory


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    with deployed(tmp_path_factory.mktemp("libraries")) as started:
        yield started


@pytest.fixture(scope="module")
def applications(checkout, deployment):
    with ExitStack() as stack:
        started = [stack.enter_context(running(deployment, checkout, each, each)) for each in LANGUAGES]
        wait_for_queries(started)
        yield started
        for each in started:
            check_discretion(each)


@pytest.fixture
def no_failed_query(applications):
    """Return a check of the queries since the start of the test."""
    before = {each: len(each.failures()) for each in applications}

    def check():
        assert {each: failed for each in applications if (failed := each.failures()[before[each] :])} == {}

    return check


def check_discretion(application):
    assert not SECRETS.search(application.output())
    assert application.variables["VAULT_SECRET_ID"] not in application.output()


def watch(applications, condition, what):
    """Wait for a condition. Meanwhile, no application may end, and nothing may pile up."""
    deployment = applications[0].deployment

    def holds():
        assert [each.output() for each in applications if each.process.poll() is not None] == []
        held = {"tokens": deployment.tokens(), "leases": deployment.leases(), "accounts": deployment.accounts()}
        assert {kind: len(each) for kind, each in held.items() if len(each) > HELD_MAX} == {}
        return condition()

    wait_until(holds, what, TOKEN_SECONDS_MAX + WAIT_SECONDS_MAX, poll_seconds=1)


def wait_for_queries(applications):
    before = {each: each.queries() for each in applications}
    watch(applications, lambda: all(each.queries() > before[each] + 1 for each in applications), "all query")


def outlive(applications, listing):
    """Wait until the applications' present tokens or accounts are gone, and they query again."""
    old = listing()
    watch(applications, lambda: not old & listing(), "the old ones are gone")
    wait_for_queries(applications)


def test_an_application_prints_what_its_guide_shows(applications):
    for each in applications:
        blocks_of(f"guides/clients/{each.name}.md")[-1].check(each.output())
        assert each.tokens_of("secret/data/shop/config")


def test_renewals_keep_a_token_and_an_account_beyond_their_ttl(applications, no_failed_query):
    def has_renewed(application):
        outlived = application.ask("account", f"GROUP BY account HAVING max(at) - min(at) > '{TTL_SECONDS + 2} s'")
        return outlived and all(map(application.tokens_of, RENEWALS))

    watch(applications, lambda: all(map(has_renewed, applications)), "each account has outlived its TTL")

    no_failed_query()


def test_an_account_is_replaced_before_its_max_ttl_without_a_login(deployment, applications, no_failed_query):
    def has_reused_a_token(application):
        tokens = application.tokens_of(ACCOUNT)
        return len(set(tokens)) < len(tokens)

    watch(applications, lambda: all(map(has_reused_a_token, applications)), "each has got a second account")
    first = {each.ask("account", "ORDER BY at LIMIT 1") for each in applications}
    outlive(applications, lambda: first & deployment.accounts())

    no_failed_query()


def test_a_token_is_replaced_before_its_max_ttl_together_with_its_account(deployment, applications, no_failed_query):
    others = {
        deployment.api.read("auth/token/lookup-self").data["accessor"],
        deployment.cluster.get(deployment.cluster.leader(), "auth/token/lookup-self")["accessor"],
    }

    outlive(applications, lambda: deployment.tokens() - others)

    no_failed_query()
    assert [each for each in applications if len(set(each.tokens_of(ACCOUNT))) < 2] == []


def test_no_query_fails_when_the_leader_is_killed(deployment, applications, no_failed_query):
    leader = deployment.cluster.leader()

    leader.end()
    outlive(applications, deployment.accounts)

    no_failed_query()
    leader.start()
    deployment.cluster.unseal(leader)


@pytest.mark.parametrize("path", RENEWALS)
def test_no_query_fails_when_renewals_fail(deployment, applications, no_failed_query, path):
    with deployment.refusing(path):
        outlive(applications, deployment.accounts)

    no_failed_query()


@pytest.mark.parametrize("paths", [(ACCOUNT,), (LOGIN, *RENEWALS, ACCOUNT)], ids=["no accounts", "no server"])
def test_an_application_recovers_after_its_account_has_expired_in_an_outage(deployment, applications, paths):
    before = {each: len(each.failures()) for each in applications}

    with deployment.refusing(*paths):
        watch(applications, lambda: all(len(each.failures()) > before[each] for each in applications), "queries fail")

    wait_for_queries(applications)


def test_the_policy_denies_no_request(applications):
    assert [
        (each, response["request"]["path"])
        for each in applications
        for response in each.responses()
        if "permission denied" in response.get("error", "")
    ] == []


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_pod_logs_in_with_its_service_account_and_revokes_its_account_when_it_stops(
    checkout, deployment, tmp_path, language
):
    kubernetes = Cluster()
    kubernetes.now = now = int(time.time())
    (tmp_path / "token").write_text(kubernetes.token("shop/cart", iat=now, exp=now + 600))
    (tmp_path / "ca.crt").write_text(AUTHORITY)
    (tmp_path / "reviewer.jwt").write_text("reviewer")
    connect, role, _ = (each.commands for each in blocks_of("guides/auth/pods.md")[:3])
    variables = POD_VARIABLES.replace("/var/run/secrets/kubernetes.io/serviceaccount", str(tmp_path))
    with outside_server(kubernetes.respond) as api:
        connect = connect.replace("https://kubernetes.example.com:6443", api.address)
        role = role[role.index("conclave write auth/") :].replace("token_ttl=", "token_policies=shop token_ttl=")
        role += SET_UP[SET_UP.index("conclave access grant") :].replace("approle/", "kubernetes/")
        deployment.administer(f"cd {tmp_path}; conclave auth disable kubernetes\n{connect}{role}")
        with running(deployment, checkout, language, f"{language}-pod", variables) as pod:
            wait_for_queries([pod])
            before = len(deployment.responses())

            pod.stop()

    ours = [each for each in deployment.responses()[before:] if each.get("auth", {}).get("metadata", {}).get("role")]
    assert [each["error"] for each in ours if each.get("error")] == []
    assert "auth/token/revoke-self" in [each["request"]["path"] for each in ours]
    wait_until(
        lambda: pod.ask("DISTINCT account") not in deployment.accounts(), "its account is dropped", poll_seconds=1
    )
    check_discretion(pod)
