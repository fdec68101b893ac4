"""The rendered chart: strict schemas, Pod Security, a configuration that loads, and the chart's own decisions."""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import kubernetes_validate
import pytest

import conclave
from conclave.config.reader import Loaded, load
from conclave.config.schema import RaftStorage
from conclave.telemetry.metrics import Metrics, prometheus_name
from tests.e2e.chart.rendering import CHART, HA, KUBERNETES, TLS, Manifests, NotRendered, render
from tests.kubernetes.api_server import Json

OWN = Path(__file__).parent / "values"
DIRECTORIES = [Path(each) for each in (OWN, os.environ.get("CHART_VALUES")) if each]
FILES = [file for directory in DIRECTORIES for file in sorted(directory.iterdir()) if file.suffix in {".yaml", ".yml"}]
MODES = ["server.dev.enabled=true", "server.standalone.enabled=true", HA, f"{HA},{TLS}", "global.openshift=true"]
WITHOUT_SCHEMA = ("cert-manager.io/", "gateway.networking.k8s.io/", "monitoring.coreos.com/", "route.openshift.io/")


def pod_specs(manifests: Manifests) -> Iterator[Json]:
    for (kind, _), each in manifests.items():
        if kind in {"StatefulSet", "Deployment", "Job", "Pod"}:
            yield each["spec"].get("template", each)["spec"]


def configurations(manifests: Manifests, directory: Path) -> Iterator[Loaded]:
    for each in manifests.values():
        if text := each.get("stringData", {}).get("extraconfig-from-values.hcl"):
            (directory / "node.hcl").write_text(text.replace("[POD_IP]", "[::1]"))
            yield load([directory / "node.hcl"], {})


def server(*values: str | Path) -> Json:
    return dict(render(*values)["StatefulSet", "vault"]["spec"])


def test_helm_finds_no_fault() -> None:
    assert subprocess.run(["helm", "lint", "--strict", CHART], check=False).returncode == 0


@pytest.mark.parametrize("values", [*MODES, *FILES], ids=lambda each: Path(each).name)
def test_values_give_valid_objects_that_run_our_server(values: str | Path, tmp_path: Path) -> None:
    manifests = render(values)

    for each in manifests.values():
        if not each["apiVersion"].startswith(WITHOUT_SCHEMA):
            kubernetes_validate.validate(each, KUBERNETES, strict=True)
    for container in (spec["containers"][0] for spec in pod_specs(manifests)):
        keys = [each.get("mountPath", each["name"]) for each in container["env"] + container.get("volumeMounts", [])]
        assert len(keys) == len(set(keys))
        assert container["image"] == f"conclave:{conclave.__version__}"
    assert all(isinstance(each.config.storage, RaftStorage) for each in configurations(manifests, tmp_path))


def test_every_pod_is_restricted() -> None:
    specs = list(pod_specs(render(OWN / "everything.yaml")))
    strict = {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}

    assert len(specs) == 4
    for spec in specs:
        assert spec["securityContext"]["runAsNonRoot"]
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert [each["securityContext"] for each in spec["containers"]] == [strict]
        assert all(each.keys() <= {"name", "emptyDir", "secret"} for each in spec.get("volumes", []))


@pytest.mark.parametrize("is_enabled", [True, False])
def test_ui_enabled_turns_the_web_interface_on(is_enabled: bool) -> None:
    container = server(f"ui.enabled={str(is_enabled).lower()}")["template"]["spec"]["containers"][0]

    assert ({"name": "VAULT_UI", "value": "true"} in container["env"]) is is_enabled


def test_the_default_configuration_causes_no_warning(tmp_path: Path) -> None:
    assert [each.warnings for each in configurations(render(OWN / "everything.yaml"), tmp_path)] == [()]


@pytest.mark.parametrize(("file", "scheme", "name"), [("consul", "http", ""), ("own-tls", "https", "vault")])
def test_a_configuration_for_vault_gets_every_member(file: str, scheme: str, name: str, tmp_path: Path) -> None:
    (loaded,) = configurations(render(OWN / f"vault-{file}.yaml"), tmp_path)

    assert isinstance(loaded.config.storage, RaftStorage)
    found = [(each.leader_api_addr, each.leader_tls_servername) for each in loaded.config.storage.retry_join]
    assert found == [(f"{scheme}://vault-{number}.vault-internal:8200", name) for number in range(3)]


@pytest.mark.parametrize(
    ("values", "strategy"),
    [
        ("server.ha.replicas=3", "RollingUpdate"),
        ("server.ha.replicas=1", "OnDelete"),
        ("server.dataStorage.enabled=false", "OnDelete"),
        ("server.readinessProbe.enabled=false", "OnDelete"),
        ("server.readinessProbe.readyWhen=running", "OnDelete"),
        ("server.readinessProbe.path=/v1/sys/health?sealedcode=204", "OnDelete"),
        ("server.ha.replicas=1,server.seal.staticKeySecret=key", "RollingUpdate"),
        ("server.readinessProbe.readyWhen=running,server.seal.staticKeySecret=key", "OnDelete"),
    ],
)
def test_pods_roll_only_if_that_cannot_seal_them_all(values: str, strategy: str) -> None:
    assert server(OWN / "vault-consul.yaml", values)["updateStrategy"] == {"type": strategy}


def test_a_new_configuration_restarts_pods_and_scaling_does_not() -> None:
    before = server(HA)["template"]

    assert server(HA, "server.ha.replicas=5")["template"] == before
    assert server(HA, "serverTelemetry.serviceMonitor.enabled=true")["template"] != before


@pytest.mark.parametrize(("version", "value"), [("1.28.9", "false"), ("1.29.1-eks-1", "true")])
def test_sidecars_are_native_where_the_cluster_has_them(version: str, value: str) -> None:
    pod = render(version=version)["Deployment", "vault-agent-injector"]["spec"]["template"]["spec"]

    assert {"name": "AGENT_INJECT_NATIVE_SIDECAR", "value": value} in pod["containers"][0]["env"]


def test_a_pod_without_the_audit_volume_can_write_the_audit_log_of_its_leader() -> None:
    (container,) = server(HA)["template"]["spec"]["containers"]

    assert "/vault/audit" in {each["mountPath"] for each in container["volumeMounts"]}


def test_hooks_are_deleted_after_their_success() -> None:
    marks = [each["metadata"].get("annotations", {}) for each in render("server.init.enabled=true").values()]

    policies = [each.get("helm.sh/hook-delete-policy") for each in marks if "helm.sh/hook" in each]

    assert policies == ["before-hook-creation,hook-succeeded"] * 2


def test_alerts_use_metrics_that_exist() -> None:
    (group,) = render("serverTelemetry.prometheusRules.defaultRules=true")["PrometheusRule", "vault"]["spec"]["groups"]

    used = {name for rule in group["rules"] for name in re.findall(r"vault_\w+", rule["expr"])}

    assert set() < used <= {prometheus_name(metric.name) for metric in Metrics()}


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ("server.enabled=123", "enabled"),
        ("server.tls.secret=typo", "secret"),
        ("server.standalone.config.ui=true", "must be a string"),
        ("server.annotations=word", "must be a map"),
        ("server.ha.raft.redundancyZones.enabled=true", "no redundancy zones"),
        (f"server.dev.enabled=true,{TLS}", "plain HTTP"),
        (f"fullnameOverride={'a' * 45}", "agent-injector-svc: the name has more than 63"),
        (f"fullnameOverride={'a' * 53},injector.enabled=false", "more than 52"),
        (f"fullnameOverride={'a' * 44},snapshotAgent.enabled=true", "snapshot: the name has more than 52"),
        (f"fullnameOverride=vault,nameOverride={'a' * 60}", "label app.kubernetes.io/name"),
        ("fullnameOverride=1.vault", "begin with a letter"),
    ],
)
def test_bad_values_are_rejected_with_the_reason(values: str, reason: str) -> None:
    with pytest.raises(NotRendered, match=reason):
        render(values)
