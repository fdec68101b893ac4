"""conclave/server/service_registration.py."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from conclave.config.reader import load
from conclave.config.schema import KubernetesRegistration
from conclave.server import service_registration
from conclave.server.service_registration import ACTIVE, PodLabels
from tests.kubernetes.api_server import ADMIN, NAMESPACE, ApiServer
from tests.support.harness import wait_until


class Member:
    """The registration of the pod vault-0; it runs only during `until`."""

    def __init__(self, runner: asyncio.Runner) -> None:
        self.runner, self.condition = runner, "active"
        config = KubernetesRegistration(NAMESPACE, "overridden")
        self.labels = PodLabels(config, {"VAULT_K8S_POD_NAME": "vault-0"}, lambda: self.condition)
        runner.get_loop().call_soon(self.labels.start)

    def until(self, condition: Callable[[], object]) -> bool:
        return bool(self.runner.run(asyncio.to_thread(wait_until, condition, "the registration has acted")))


@pytest.fixture
def member(api: ApiServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[Member]:
    monkeypatch.setattr(service_registration, "RETRY_SECONDS", 0)
    monkeypatch.setattr(service_registration, "LAST_PATCH_SECONDS_MAX", 30)
    api.add("Pod", "vault-0")
    with asyncio.Runner() as runner:
        member = Member(runner)
        yield member
        runner.run(member.labels.stop())


def state(api: ApiServer) -> str:
    labels = api.labels("vault-0")
    return " ".join(name for name in ("initialized", "sealed", "active") if labels.get(f"vault-{name}") == "true")


def test_labels_follow_the_node_and_leave_other_labels_alone(api: ApiServer, member: Member) -> None:
    api.add("Pod", "vault-0", {"component": "server"})
    steps = {"uninitialized": "sealed", "sealed": "initialized sealed", "active": "initialized active"}

    for member.condition in (*steps, "standby"):
        member.until(lambda: state(api) == steps.get(member.condition, "initialized"))

    assert api.labels("vault-0").items() >= {("component", "server"), ("vault-perf-standby", "false")}
    assert "+" not in api.labels("vault-0")["vault-version"]


def test_a_leader_clears_the_label_of_a_dead_leader_but_not_of_another_cluster(api: ApiServer, member: Member) -> None:
    api.add("Pod", "vault-test-1", {ACTIVE: "true"})
    api.add("Pod", "vault-1", {ACTIVE: "true"})

    member.until(lambda: api.labels("vault-1")[ACTIVE] == "false")

    assert [api.labels(pod)[ACTIVE] for pod in ("vault-0", "vault-test-1")] == ["true", "true"]


def test_a_rejected_token_is_read_again(
    api: ApiServer, member: Member, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    api.accounts.clear()
    member.until(lambda: "cannot set the pod's labels" in caplog.messages)

    api.write_credentials(tmp_path, ADMIN)

    assert member.until(lambda: state(api) == "initialized active")


def test_overwritten_labels_are_repaired(api: ApiServer, member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_registration, "CHECK_SECONDS", 0)
    member.until(lambda: state(api))

    api.add("Pod", "vault-0", {ACTIVE: "false"})

    assert member.until(lambda: state(api) == "initialized active")


def test_a_stopped_node_is_shown_as_sealed(api: ApiServer, member: Member) -> None:
    member.until(lambda: state(api))

    member.runner.run(member.labels.stop())

    assert state(api) == "initialized sealed"


@pytest.mark.parametrize("block", ['"kubernetes" {}', '"consul" { address = "consul:8500" }'])
def test_outside_a_pod_the_block_only_causes_a_warning(
    block: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "node.hcl"
    file.write_text(f'storage "inmem" {{}}\nlistener "tcp" {{ tls_disable = true }}\nservice_registration {block}')
    registration = load([file], {}).config.service_registration
    assert registration is not None

    PodLabels(registration, {}, lambda: "active").start()

    assert caplog.messages == ["service_registration has no effect"]
