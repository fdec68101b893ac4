"""Goals are compared with results; a missed one is also expressed as the time that a request may take."""

from typing import Any

from bench.goals import compared
from bench.suite.growth import FEWEST_BESIDE
from tests.bench.results import OPERATIONS, operation


def table(*arguments: Any) -> list[list[str]]:
    """Return the cells of what is printed; two spaces at least stand between them."""
    lines = compared(*arguments).splitlines()
    return [[cell.strip() for cell in line.split("  ") if cell.strip()] for line in lines]


def test_a_ceiling_of_one_program_alone_is_checked() -> None:
    points = [
        {"dimension": "secrets", "size": size, "figures": {"read p50, ms": milliseconds, FEWEST_BESIDE: beside}}
        for size, milliseconds, beside in ((1000, 1.0, 1.0), (1_000_000, 3.0, 2.0))  # the machine has become slower
    ]
    idle = [{"program": "conclave", "resident_bytes": 59e6, "cpu_percent": 2.5}]

    rows = table({"operations": OPERATIONS, "idle": idle}, {"growth": points}, {})

    assert ["a node that is asked nothing", "memory", "at most 60 MB", "59 MB", "yes"] in rows
    assert ["kv-v2 read, 1,000,000 secrets", "p50 beside 1,000", "at most 1.3 times", "1.5 times", "**no**"] in rows


def test_a_missed_rate_is_expressed_as_time_of_the_node_s_event_loop() -> None:
    created = [each | {"name": "token create"} for each in OPERATIONS]
    cost = {"operation": "token create", "rate": 8000.0, "other_cpu_microseconds": 50.0}
    floors = [
        cost | {"what": "one node", "asked_cpu_microseconds": 110.0},
        cost | {"what": "three nodes", "asked_cpu_microseconds": 121.0},
    ]

    rows = table({"operations": created}, {}, {"floors": floors})

    assert ["token create", "requests/s", "10 times better", "8.0 times", "**no**"] in rows
    assert ["token create", "the node asked", "100", "110", "121"] in rows


def test_a_missed_cost_is_that_of_all_nodes_and_a_missed_latency_a_wait() -> None:
    written = [operation("conclave", 1000, 400), operation("openbao", 500, 900)]
    sixteen = [each | {"name": "kv-v2 write, 16 connections"} for each in written]
    one = [each | {"name": "kv-v2 write, 1 connection", "p50_ms": 2.0} for each in written]
    cost = {"rate": 1000.0, "asked_cpu_microseconds": 170.0, "other_cpu_microseconds": 80.0, "what": "three nodes"}
    floors = [cost | {"operation": each[0]["name"]} for each in (sixteen, one)]

    rows = table({"operations": [*sixteen, *one]}, {}, {"floors": floors})

    assert ["kv-v2 write, 16 connections", "all nodes", "150", "-", "250"] in rows
    assert ["kv-v2 write, 1 connection", "the wait", "800", "-", "1,000"] in rows


def test_a_goal_that_is_met_has_no_budget() -> None:
    created = [each | {"name": "token create"} for each in (operation("conclave", 11_000, 100), OPERATIONS[1])]
    floor = {"operation": "token create", "what": "one node", "rate": 1.0}
    floors = [floor | {"asked_cpu_microseconds": 110.0, "other_cpu_microseconds": 0.0}]

    rows = table({"operations": created}, {}, {"floors": floors})

    assert ["token create", "requests/s", "10 times better", "11.0 times", "yes"] in rows
    assert not any(row[:1] == ["missed"] for row in rows)
