"""A login that waits for a person through a standby, while the leader changes."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.harness import started, wait_until
from tests.support.providers.okta import PASSWORD, PUSH, USER, okta_server

pytestmark = pytest.mark.suite("providers")


@pytest.mark.parametrize("change", ["step-down", "SIGKILL", "SIGSTOP"])
def test_the_login_ends_with_one_token(tmp_path, change):
    with ThreadPoolExecutor() as pool, started(tmp_path) as cluster, okta_server() as okta:
        leader, standbys = cluster.leader(), cluster.standbys()
        okta.factors, okta.push_result = [PUSH], "WAITING"
        leader.request("POST", "sys/auth/okta", {"type": "okta"}, cluster.token)
        leader.request("POST", "auth/okta/config", {"org_name": "acme", "base_url": okta.address}, cluster.token)
        login = pool.submit(standbys[0].request, "POST", f"auth/okta/login/{USER}", {"password": PASSWORD}, "", 25)
        wait_until(lambda: okta.polls, "the push")

        if change == "step-down":
            cluster.step_down(leader)
        elif change == "SIGKILL":
            leader.end()
        else:
            leader.send(signal.SIGSTOP)
        wait_until(lambda: any(each.health() == 200 for each in standbys), "a new leader")
        okta.push_result = "SUCCESS"
        status, response = login.result()
        if change == "SIGSTOP":  # Its own wait for the push now succeeds too.
            leader.send(signal.SIGCONT)
            cluster.wait_caught_up(leader)

        assert status == 200, response
        accessors = standbys[0].request("LIST", "auth/token/accessors", token=cluster.token)[1]["data"]["keys"]
        assert len(accessors) == 2  # with that of the root token
        assert response["auth"]["accessor"] in accessors
