"""The dashboard and the alert rules, in a real Prometheus that scrapes three nodes."""

import contextlib
import http.client
import json
import subprocess
from urllib.parse import urlencode

import pytest
import yaml

from conclave.telemetry.monitoring import ALERTS, DASHBOARD
from tests.support.harness import Cluster, free_ports, wait_until
from tests.support.servers import free_port

pytestmark = pytest.mark.suite("events")
RULES = {rule["alert"]: rule["expr"] for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]}
BOARD = json.loads(DASHBOARD.read_text())
QUERIES = {
    f"{panel['title']} {target['refId']}": target["expr"]
    .replace("$job", "secrets")
    .replace("$namespace", ".*")
    .replace("$__rate_interval", "5m")
    for panel in BOARD["panels"]
    for target in panel.get("targets", ())
}
PLACEHOLDER = " or on () 0 * "
"""After this, a query has its value for a cluster that does not use a capability."""
OPEN_METRICS = "telemetry { unauthenticated_metrics_access = true }"


class Prometheus:
    def __init__(self):
        (self.port,) = free_ports(1)

    def get(self, path, **fields):
        """Return the data of a response; None while the server starts."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=20)) as connection:
            try:
                connection.request("GET", f"/api/v1/{path}?{urlencode(fields)}")
                response = connection.getresponse()
            except ConnectionError:
                return None
            body = response.read()
        assert response.status in (200, 503), body
        return json.loads(body)["data"] if response.status == 200 else None

    def values(self, query):
        found = self.get("query", query=query)
        return [] if found is None else [each["value"][1] for each in found["result"] if each["value"][1] != "NaN"]

    def raised(self):
        """Return the alerts that are pending or firing."""
        return {alert["labels"]["alertname"] for alert in self.get("alerts")["alerts"]}


def until(condition, what):
    return wait_until(condition, what, seconds_max=60, poll_seconds=0.2)


def write(cluster, path, **body):
    status, response = cluster.leader().request("PUT", path, body, cluster.token)
    assert status in (200, 204), response


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("monitoring"))
    cluster.configure(more_listener=OPEN_METRICS, more_config='webhooks { allowed_addresses = ["127.0.0.1"] }\n')
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def prometheus(cluster):
    job = {
        "job_name": "secrets",
        "metrics_path": "/v1/sys/metrics",
        "params": {"format": ["prometheus"]},
        "static_configs": [{"targets": [f"127.0.0.1:{node.api_port}" for node in cluster.nodes]}],
    }
    intervals = {"scrape_interval": "500ms", "evaluation_interval": "500ms"}
    config, server = cluster.directory / "prometheus.yaml", Prometheus()
    config.write_text(yaml.safe_dump({"global": intervals, "rule_files": [str(ALERTS)], "scrape_configs": [job]}))
    flags = [f"--config.file={config}", f"--storage.tsdb.path={cluster.directory}/tsdb", "--log.level=error"]
    with subprocess.Popen(["prometheus", *flags, f"--web.listen-address=127.0.0.1:{server.port}"]) as process:
        try:
            until(lambda: server.values("sum(count_over_time(up[1m]) > bool 2)") == ["3"], "all nodes are scraped")
            yield server
        finally:
            process.kill()


def unanswered(cluster, prometheus, queries):
    """Make some traffic, and return the queries without a result."""
    for node in cluster.nodes:
        assert cluster.write(node, "app", a="b")[0] == 200
        cluster.read(node, "app")
    write(cluster, "auth/token/create", ttl="1h")
    return [name for name, query in queries.items() if not prometheus.values(query)]


def assert_answered(cluster, prometheus, queries):
    with contextlib.suppress(AssertionError):
        until(lambda: not unanswered(cluster, prometheus, queries), "each query has a result")
    assert unanswered(cluster, prometheus, queries) == []


def test_each_query_of_the_dashboard_has_a_result(cluster, prometheus):
    assert_answered(cluster, prometheus, QUERIES)
    assert prometheus.get("label/job/values", **{"match[]": "vault_core_active"}) == ["secrets"]


def test_a_healthy_cluster_raises_no_alert(prometheus):
    assert {name: values for name, query in RULES.items() if (values := prometheus.values(query))} == {}
    until(lambda: not prometheus.raised(), "the alerts from before the first scrape have ended")
    assert {rule["health"] for rule in prometheus.get("rules")["groups"][0]["rules"]} == {"ok"}


def test_optional_panels_and_alerts_have_series_once_they_are_turned_on(cluster, prometheus):
    write(cluster, "sys/reports/config", metrics_interval="1s")
    write(cluster, "sys/events/webhooks/dead", url=f"http://127.0.0.1:{free_port()}/")
    queries = {name: query.partition(PLACEHOLDER)[0] for name, query in QUERIES.items() if PLACEHOLDER in query}
    queries |= {name: RULES[name].rpartition(" > ")[0] for name in ("ConclaveWebhookBehind", "ConclaveSecretsOverdue")}

    assert_answered(cluster, prometheus, queries)


def test_real_faults_raise_their_alerts(cluster, prometheus):
    leader, (first, second) = cluster.leader(), cluster.standbys()

    first.end()
    until(lambda: prometheus.raised() == {"ConclaveMemberDown", "ConclaveMemberUnhealthy"}, "a lost node is noticed")
    second.end()
    leader.end()
    leader.start()
    until(
        lambda: (
            prometheus.raised()
            == {"ConclaveMemberDown", "ConclaveSealed", "ConclaveNoActiveNode", "ConclaveNodeUnhealthy"}
        ),
        "all is down",
    )


HEALTHY = {
    "up": "1x99",
    "vault_core_active": "1x99",
    "vault_core_unsealed": "1x99",
    'vault_autopilot_node_healthy{node_id="b"}': "1x99",
    'vault_core_healthy{instance="b"}': "1x99",
    'vault_core_healthy{instance="c"}': "0x99",
    'vault_core_certificate_expiry_time_seconds{instance="short-lived"}': "86400x99",
    'vault_core_certificate_expiry_time_seconds{instance="d"}': "864000x99",
    'vault_core_condition{instance="d",condition="certificate"}': "1x99",
    'vault_core_disk_free_bytes{instance="d"}': "1000000000x99",
    'vault_core_condition{instance="d",condition="disk_space"}': "1x99",
    "vault_autosnapshots_age_seconds": "0+60x60 0+60x38",
    "vault_autosnapshots_interval_seconds": "3600x99",
    'vault_autosnapshots_archive_failing{name="s3"}': "0x40 1 0x57",
    'vault_autosnapshots_archive_paused{name="s3"}': "0x99",
    'vault_autosnapshots_archive_lag_seconds{name="s3"}': "86400x99",
    "vault_replication_dr_lag_seconds": "61x99",
    "vault_replication_dr_failing": "0x40 1 0x57",
    "vault_replication_dr_mismatches": "0x99",
    "vault_store_available": "1x99",
    "vault_raft_state_leader": "1x40 2x58",
    "vault_raft_commitTime_count": "0+10x99",
    "vault_raft_commitTime_sum": "0+50x99",
    "vault_runtime_worker_restarts": "0x40 1x58",
    "vault_audit_log_request_failure": "3x99",
    "vault_audit_log_response_failure": "0x99",
    "vault_audit_checkpoint_failure": "0x40 4x58",
    "vault_expire_num_irrevocable_leases": "0x40 1x10 0x47",
    'vault_auth_provider_healthy{mount_point="auth/ldap/"}': "0x99",
    'vault_auth_provider_consecutive_failures{mount_point="auth/ldap/"}': "1x99",
    'vault_webhook_lag_seconds{webhook="deploy"}': "20x99",
    "vault_webhook_gaps": "0x99",
    'vault_reports_findings{kind="root-token"}': "1x99",
    'vault_reports_findings{kind="overdue-secret"}': "0x99",
}
"""A value for each minute. Single mishaps, such as one election, raise no alert."""
FAULTS = {
    "ConclaveNoActiveNode": ("vault_core_active", "0x99"),
    "ConclaveSealed": ("vault_core_unsealed", "0x99"),
    "ConclaveMemberDown": ("up", "0x99"),
    "ConclaveMemberUnhealthy": ('vault_autopilot_node_healthy{node_id="b"}', "0x99"),
    "ConclaveNodeUnhealthy": ('vault_core_condition{instance="c",condition="clock"}', "1x99"),
    "ConclaveNodeWarning": ('vault_core_condition{instance="b",condition="snapshots"}', "1x99"),
    "ConclaveCertificateExpires": ('vault_core_certificate_expiry_time_seconds{instance="d"}', "86400x99"),
    "ConclaveDiskFills": ('vault_core_disk_free_bytes{instance="d"}', "1000000000-5000000x99"),
    "ConclaveSnapshotOverdue": ("vault_autosnapshots_age_seconds", "7200+60x99"),
    "ConclaveArchiveFailing": ('vault_autosnapshots_archive_failing{name="s3"}', "1x99"),
    "ConclaveArchivePaused": ('vault_autosnapshots_archive_paused{name="s3"}', "1x99"),
    "ConclaveArchiveStale": ('vault_autosnapshots_archive_lag_seconds{name="s3"}', "90000+60x99"),
    "ConclaveReplicationLag": ("vault_replication_dr_lag_seconds", "0+60x99"),
    "ConclaveReplicationFailing": ("vault_replication_dr_failing", "1x99"),
    "ConclaveReplicationMismatch": ("vault_replication_dr_mismatches", "0x60 1x38"),
    "ConclaveStoreUnavailable": ("vault_store_available", "0x99"),
    "ConclaveFrequentElections": ("vault_raft_state_leader", "0+1x99"),
    "ConclaveSlowCommits": ("vault_raft_commitTime_sum", "0+3000x99"),
    "ConclaveWorkerRestarts": ("vault_runtime_worker_restarts", "0+1x99"),
    "ConclaveAuditFailure": ("vault_audit_log_response_failure", "0+1x99"),
    "ConclaveAuditCheckpointsFail": ("vault_audit_checkpoint_failure", "0+60x99"),
    "ConclaveIrrevocableLeases": ("vault_expire_num_irrevocable_leases", "1x99"),
    "ConclaveProviderUnhealthy": ('vault_auth_provider_consecutive_failures{mount_point="auth/ldap/"}', "3x99"),
    "ConclaveWebhookBehind": ('vault_webhook_lag_seconds{webhook="deploy"}', "0+60x99"),
    "ConclaveWebhookMissedEvents": ("vault_webhook_gaps", "0x60 1x38"),
    "ConclaveSecretsOverdue": ('vault_reports_findings{kind="overdue-secret"}', "2x99"),
    "ConclaveRotationFails": ("vault_rotation_failures", "0+0.1x99"),
}


@pytest.mark.parametrize("alert", [None, *RULES])
def test_a_fault_fires_its_alert_and_no_other(tmp_path, alert):
    series = HEALTHY | dict([FAULTS[alert]] if alert else [])
    fired = {
        "expr": 'group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))',
        "eval_time": "90m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if alert else [],
    }

    check_rules(tmp_path, series, fired)


LIVE = {'up{job="live"}': "1x900", 'vault_core_active{job="live"}': "1x900", 'up{job="printer"}': "0x900"}
UP, ACTIVE = 'up{job="dr"}', 'vault_core_active{job="dr"}'
DOWN = ["ConclaveNoActiveNode", "ConclaveMemberDown"]


@pytest.mark.parametrize(
    ("series", "alerts"),
    [
        pytest.param({UP: "1 1 0x900", ACTIVE: "1 1 stale"}, DOWN, id="dead"),
        pytest.param({UP: "1x900", ACTIVE: "1 1 0x900"}, ["ConclaveNoActiveNode"], id="sealed, with open metrics"),
        pytest.param({'up{job="dr",conclave="server"}': "0x900"}, DOWN, id="never reached"),
        pytest.param({UP: "1 0x800 1x99", ACTIVE: "1 stale _x800 1x99"}, [], id="back"),
        pytest.param({UP: "1 0x800 stale", ACTIVE: "1 stale"}, [], id="removed"),
    ],
)
def test_a_cluster_beside_a_live_one_alerts_for_as_long_as_it_is_down(tmp_path, series, alerts):
    fired = {
        "expr": 'group by (alertname, job) (ALERTS{alertstate="firing"})',
        "eval_time": "3d",
        "exp_samples": [{"labels": f'{{alertname="{alert}",job="dr"}}', "value": 1} for alert in alerts],
    }

    check_rules(tmp_path, LIVE | series, fired, interval="5m")


def check_rules(directory, series, expected, interval="1m"):
    given = [{"series": name, "values": values} for name, values in series.items()]
    file, case = directory / "test.yaml", {"interval": interval, "input_series": given, "promql_expr_test": [expected]}
    file.write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "evaluation_interval": interval, "tests": [case]}))

    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stdout + done.stderr
