"""The counts of clients, secrets and roles."""

from collections.abc import Iterator
from typing import Any

import pytest

from conclave.core.request.activity import AREA_ACTIVITY, MONTHS
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.support.fakes import data_of

CONFIG = "sys/internal/counters/config"
REPORT = "sys/internal/counters/activity"
MONTH_SECONDS = 31 * 24 * 3600


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as made:
        made.write("sys/auth/approle", {"type": "approle"})
        assert is_done(made.write(CONFIG, {"enabled": "enable"}))
        yield made


def log_in(vault: Client, role: str) -> str:
    fields = {"role_id": role, "bind_secret_id": False, "token_bound_cidrs": ["0.0.0.0/0"], "token_period": "768h"}
    vault.write(f"auth/approle/role/{role}", fields)
    return auth_of(
        vault.write("auth/approle/login", {"role_id": role}, token="", remote_address="127.0.0.1")
    ).client_token


def clients_of(counts: dict[str, int]) -> tuple[int, int]:
    assert counts["clients"] == counts["entity_clients"] + counts["non_entity_clients"]
    return counts["entity_clients"], counts["non_entity_clients"]


def test_clients_are_not_counted_by_default_and_the_report_says_so() -> None:
    with client() as vault:
        vault.new_token(policies=["a"])

        report: Any = vault.read(REPORT)

        assert vault.data(CONFIG)["enabled"] == "default-disabled"
        assert clients_of(report.data["total"]) == (0, 0)
        assert "not being counted" in report.warnings[0]


def test_each_entity_and_each_set_of_policies_is_one_client(vault: Client) -> None:
    for name in "aab":
        log_in(vault, name)
    for policies in (["a", "b"], ["b", "a"], ["c"], ["d"]):
        vault.new_token(policies=policies)

    report = vault.data(f"{REPORT}/monthly")

    assert clients_of(report) == (2, 3)
    mounts = {each["mount_path"]: clients_of(each["counts"]) for each in report["by_namespace"][0]["mounts"]}
    assert mounts == {"auth/approle/": (2, 0), "auth/token/": (0, 3)}


def test_a_client_that_renews_counts_in_each_month_and_once_in_all(vault: Client) -> None:
    token = log_in(vault, "a")
    vault.fake.clock.advance(MONTH_SECONDS)
    auth_of(vault.write("auth/token/renew", {"token": token}))
    log_in(vault, "b")

    report = vault.data(REPORT)

    assert clients_of(report["total"]) == (2, 0)
    assert [(each["counts"]["clients"], each["new_clients"]["counts"]["clients"]) for each in report["months"]] == [
        (1, 1),
        (2, 1),
    ]
    assert vault.data(REPORT, query={"end_time": report["start_time"]})["total"]["clients"] == 1


def test_a_namespace_sees_only_its_own_clients(vault: Client) -> None:
    for name in ("a", "b"):
        vault.write(f"sys/namespaces/{name}")
        auth_of(vault.write(f"{name}/auth/token/create", {"policies": ["p"]}))

    assert [each["namespace_path"] for each in vault.data(f"a/{REPORT}")["by_namespace"]] == ["a/"]
    assert vault.data(REPORT)["total"]["clients"] == 2
    assert "root namespace" in rejection(vault.write(f"a/{CONFIG}", {"enabled": "disable"}))


def test_months_past_their_retention_are_deleted(vault: Client) -> None:
    vault.write(CONFIG, {"retention_months": 0})
    log_in(vault, "a")
    vault.fake.clock.advance(MONTH_SECONDS)

    log_in(vault, "b")

    assert vault.data(REPORT)["total"]["clients"] == 1
    assert len(vault.fake.view().area(AREA_ACTIVITY).list(MONTHS)) == 1


@pytest.mark.parametrize(
    ("path", "query"),
    [
        (REPORT, {"start_time": "soon"}),
        (REPORT, {"start_time": "9999-01-01T00:00:00Z"}),
        (REPORT, {"end_time": "0001-01-01T00:00:00+10:00"}),
        ("sys/billing/overview", {"end_month": "2026-13"}),
    ],
)
def test_an_invalid_period_is_rejected(vault: Client, path: str, query: dict[str, str]) -> None:
    assert rejection(vault.read(path, query=query)).startswith("InvalidRequest")


def test_the_overview_counts_secrets_and_roles_in_all_namespaces(vault: Client) -> None:
    vault.write("sys/namespaces/team")
    for kind in ("kv", "database", "kubernetes", "ldap", "rabbitmq", "totp"):
        data_of(vault.write(f"team/sys/mounts/{kind}", {"type": kind}))
    for path in ("secret/data/a", "secret/data/b/c", "team/kv/d/e"):
        data_of(vault.write(path, {"data": {"v": 1}}))
    data_of(vault.write("team/rabbitmq/roles/r", {"tags": "management"}))

    (month,) = vault.data("sys/billing/overview")["months"]

    totals = {each["metric_name"]: each["metric_data"]["total"] for each in month["usage_metrics"]}
    assert totals == {"static_secrets": 3, "dynamic_roles": 1, "auto_rotated_roles": 0, "managed_keys": 0}
