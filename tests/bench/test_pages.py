"""The figures of the performance page and the README come from the results of one commit."""

import msgspec
import pytest

from bench import pages
from bench.reporting import results
from tests.bench.results import MACHINE

TEXT = "Prose.\n<!-- figures: b 1 -->\nold\n<!-- end -->\nMore prose.\n"
TABLE = {"heads": ["x", "y", "z"], "rows": [[1234.5, 30.0, 0.01234]]}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run the command with two parts; return its exit code and the page."""
    page = tmp_path / "page.md"
    page.write_text(TEXT)
    monkeypatch.setattr(pages, "PAGES", [page])
    monkeypatch.setattr(pages, "PARTS", {"a": "a", "b": "b"})
    monkeypatch.setattr(pages, "RESULTS", tmp_path)
    monkeypatch.setattr(results, "RESULTS", tmp_path)
    monkeypatch.setattr("os.sync", lambda: None)

    def run(*words, failing="", **machine):
        def call(command):
            result = results.Result("", {}, "1", MACHINE | machine, {"tables": [TABLE]})
            (tmp_path / f"local-{command[-1]}.json").write_bytes(msgspec.json.encode(result))
            return int(command[-1] == failing)

        monkeypatch.setattr("subprocess.call", call)
        return pages.main(words), page.read_text()

    return run


def test_a_failed_part_can_be_repeated_alone(run):
    table = "\n| x | y | z |\n| --- | ---: | ---: |\n| 1,234 | 30.0 | 0.01 |\n"

    assert run(failing="a") == (1, TEXT)
    assert run("--parts") == (1, TEXT)
    assert run("--parts", "a") == (0, TEXT.replace("old", table))


def test_parts_of_different_commits_make_no_page(run):
    run(failing="a")

    assert run("--parts", "a", commit="another") == (1, TEXT)


def test_a_part_that_names_its_own_origin_may_be_from_another_commit(run, monkeypatch):
    monkeypatch.setattr(pages, "OWN_ORIGIN", ["b"])

    assert run(failing="b") == (1, TEXT)
    assert run("--parts") == (1, TEXT)
    assert run("--parts", "b", commit="another", time="2027")[0] == 0


def test_a_part_that_was_recorded_alone_replaces_its_tables(run, tmp_path):
    run()
    result = results.Result("", {}, "1", MACHINE, {"tables": [TABLE | {"rows": [["new", 1, 2]]}]})
    (tmp_path / "b.json").write_bytes(msgspec.json.encode(result))

    assert pages.publish("b") == 0
    assert "| new | 1 | 2 |" in (tmp_path / "page.md").read_text()


def test_the_origin_of_a_part_is_that_of_its_own_result():
    saved = {name: results.Result("", {}, "1", MACHINE | {"commit": name * 3}, {}) for name in ("fleet", "b")}

    assert "commit bbb" in pages.filled("<!-- figures: b origin -->\n<!-- end -->", saved)


@pytest.mark.parametrize("is_noisy", [False, True])
def test_the_origin_warns_of_a_run_without_the_checks_for_noise(is_noisy):
    saved = {"b": results.Result("", {"noisy": is_noisy}, "1", MACHINE, {})}

    assert ("--noisy" in pages.filled("<!-- figures: b origin -->\n<!-- end -->", saved)) == is_noisy


def test_the_summary_begins_with_the_medians_at_the_lowest_rate():
    names = ("kv read", "kv read at a standby", "kv write", "pod start")
    rows = [[name, rate, f"{rate / 40} / 3", "10.0 / 11", "9.5 / 30", ""] for name in names for rate in (20, 200)]
    latency = results.Result("", {}, "1", MACHINE, {"tables": [{"rows": rows}]})

    text = pages.filled(
        "<!-- figures: summary -->\n<!-- end -->", {**results.recorded(pages.FOLDER), "latency": latency}
    )

    first = text.split("\n* ")[1]
    assert first.startswith("At 20 requests a second")
    assert "a read takes 0.5 ms" in first
    assert "takes 9.5, 9.5 and 9.5 ms" in first


@pytest.mark.parametrize("page", pages.PAGES, ids=lambda page: page.name)
def test_the_figures_in_the_repository_are_the_recorded_ones(page):
    text = page.read_text(encoding="utf-8")

    assert text == pages.filled(text, results.recorded(pages.FOLDER))
