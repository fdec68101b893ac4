"""The performance page is generated from the results, and from nothing else."""

from typing import Any

from bench.pages import PAGE, SECTIONS, page
from bench.reporting.results import Result, recorded
from tests.bench.results import MACHINE, OPERATIONS, operation

PEER: dict[str, Any] = {"operations": OPERATIONS, "events": [], "idle": [], "pauses": []}


def page_of(name: str, figures: dict[str, Any]) -> str:
    return page({name: Result("python -m bench", {}, "auto", MACHINE, figures)})


def test_the_ratio_is_to_the_faster_peer() -> None:
    faster_vault = [operation("conclave", 8000, 100), operation("vault", 2000, 500), operation("openbao", 1000, 900)]

    assert "| kv-v2 read | 8,000 | 500 | 1,000 | **8.0** | 10% |" in page_of("headline", {"operations": OPERATIONS})
    assert "| kv-v2 read | 8,000 | 2,000 | 1,000 | **4.0** | 10% |" in page_of("headline", {"operations": faster_vault})


def test_each_nodes_cpu_is_shown_beside_the_faster_peers() -> None:
    text = page_of("distance", {"operations": OPERATIONS, "round_trip_ms": 1.13})

    assert "| kv-v2 read | 1.0 / 1.0 | 9.0 / 9.0 | 100 / 900 | 70 / 630 | 20 / 180 | 10 / 90 | 8 / 8 |" in text
    assert "took 1.13 ms" in text
    assert "Vault v2, OpenBao v2" in text


def test_one_worker_has_a_column() -> None:
    text = page_of("peer", PEER | {"operations": [*OPERATIONS, operation("conclave, one worker", 6000, 80)]})

    assert "| **8.0** | 10% | 6,000 |" in text


def test_a_headline_operation_stands_in_one_place() -> None:
    result = Result("python -m bench", {}, "default", MACHINE, PEER)

    assert page({"headline": result, "peer": result}).count("**8.0**") == 1


def test_a_cost_that_was_not_measured_is_left_out() -> None:
    unmeasured: dict[str, Any] = {"cpu_microseconds": None, "node_cpu_microseconds": [], "written_bytes": 1.0}

    text = page_of("peer", PEER | {"operations": [each | unmeasured for each in OPERATIONS]})

    assert "| kv-v2 read | 1.0 / 1.0 | 9.0 / 9.0 |\n" in text


def test_an_idle_node_and_the_collector_are_shown() -> None:
    idle = [{"program": "conclave", "resident_bytes": 58e6, "cpu_percent": 2.5}]
    pauses = [{"program": "conclave", "collections": 1234, "total_ms": 567.0, "longest_ms": 17.4}]

    text = page_of("peer", PEER | {"idle": idle, "pauses": pauses})

    assert "| Conclave | 58 | 2.5 |" in text
    assert "ran 1,234 times, for 17 ms at most" in text


def test_growth_has_three_digits_and_a_plot() -> None:
    points = [
        {"dimension": "secrets", "size": size, "figures": {"read p50, ms": 1.0, "disk, MB": megabytes}}
        for size, megabytes in ((10, 1234.5), (1000, 30.0), (2000, 0.01234))
    ]

    text = page_of("growth", {"growth": points})

    assert "| 10 | 1.00 | 1,234 |\n| 1,000 | 1.00 | 30.0 |\n| 2,000 | 1.00 | 0.01 |" in text
    assert "(plots/secrets.svg)" in text


def test_events_are_shown_beside_the_peer() -> None:
    killed = {"name": "leader killed", "median_seconds": 0.2, "worst_seconds": 0.3, "rounds": 5}
    events = [
        killed | {"program": "conclave"},
        killed | {"program": "openbao", "median_seconds": 8.0, "worst_seconds": 9.0},
    ]

    assert "| leader killed | 0.20 s / 0.30 s | 8.00 s / 9.00 s |" in page_of("peer", PEER | {"events": events})


def test_a_table_follows_its_command_workers_machine_and_date() -> None:
    text = page_of(
        "logins", {"tables": [{"heads": ["method", "logins/s", "OpenBao"], "rows": [["ldap", 1234.5, None]]}]}
    )

    assert (
        "> `python -m bench` · workers: auto · a processor, 2 cores, Python 3.11.7, OpenBao v2 · "
        "2026-01-02, commit 0123456789\n\n| method | logins/s | OpenBao |\n| --- | ---: | ---: |\n| ldap | 1,234 |  |\n"
    ) in text


def test_a_section_without_a_result_keeps_its_heading() -> None:
    text = page({})

    assert text.count("\n## ") == text.count("No result is recorded.") == len(SECTIONS)


def test_only_stress_figures_for_operators_are_shown() -> None:
    size = {"item": "snapshot", "what": "size of the file", "value": 1093.0, "unit": "MB", "bound": None}
    inner = {"item": "snapshot", "what": "files that verify accepts", "value": 0, "unit": "", "bound": 0}

    text = page_of("stress", {"stress": [size, inner]})

    assert "| size of the snapshot | 1,093 MB |" in text
    assert "files that verify accepts" not in text


def test_every_recorded_result_has_a_section() -> None:
    assert set(recorded()) <= {name for section in SECTIONS for name in section.renderers}


def test_the_page_in_the_repository_is_up_to_date() -> None:
    assert PAGE.read_text(encoding="utf-8") == page(recorded())
