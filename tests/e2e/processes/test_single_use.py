"""A TOTP code and an SSH password work once in a real cluster: at all nodes at once, and after a change of leaders."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.support.harness import Cluster


def statuses(cluster: Cluster, path: str, fields: dict[str, Any]) -> list[int]:
    with ThreadPoolExecutor(6) as threads:
        return sorted(threads.map(lambda node: node.request("POST", path, fields, cluster.token)[0], cluster.nodes * 2))


def test_codes_and_passwords_work_once_in_the_whole_cluster(cluster: Cluster) -> None:
    leader, token = cluster.leader(), cluster.token
    for engine in ("totp", "ssh"):
        leader.request("POST", f"sys/mounts/{engine}", {"type": engine}, token)
    leader.request("POST", "totp/keys/k", {"key": "GEZDGNBVGY3TQOJQ", "period": "1h"}, token)
    leader.request("POST", "ssh/roles/r", {"key_type": "otp", "default_user": "u", "cidr_list": "127.0.0.0/8"}, token)
    uses = {
        "totp/code/k": {"code": leader.request("GET", "totp/code/k", token=token)[1]["data"]["code"]},
        "ssh/verify": {"otp": leader.request("POST", "ssh/creds/r", {"ip": "127.0.0.1"}, token)[1]["data"]["key"]},
    }

    first = [statuses(cluster, *use) for use in uses.items()]
    cluster.step_down(leader)

    assert first == [[200, 400, 400, 400, 400, 400]] * 2
    assert [statuses(cluster, *use) for use in uses.items()] == [[400] * 6] * 2
