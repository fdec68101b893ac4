"""A benchmark's name selects its commands, and only a complete run is recorded."""

import importlib.util

import pytest

from bench.targets import BENCHMARKS, commands_of, main


@pytest.mark.parametrize(
    ("name", "arguments", "environment", "expected"),
    [
        ("idle", [], {"ROUNDS": "3", "FIGURES": "read"}, "bench.idle --record"),
        ("idle", ["--rounds", "1"], {}, "bench.idle --rounds 1"),
        ("failover", [], {"ROUNDS": "3"}, "bench.failover --rounds 3 --record"),
        ("events", [], {"FIGURES": "delay read_times"}, "bench.observing --figures delay read_times"),
        ("events", [], {"FIGURES": ""}, "bench.observing --record"),
        ("check", [], {}, "bench.check"),
    ],
)
def test_arguments_and_variables_reach_the_command(name, arguments, environment, expected):
    assert commands_of(BENCHMARKS[name], arguments, environment) == [expected.split()]


def test_every_command_is_a_module():
    modules = [command.split()[0] for each in BENCHMARKS.values() for command in each.commands]

    assert [name for name in modules if not importlib.util.find_spec(name)] == []


def test_an_unknown_name_fails_and_lists_the_names(capsys):
    assert main(["nothing"]) == 2
    assert "\n  idle " in capsys.readouterr().out


def test_the_help_separates_each_name_from_its_summary(capsys):
    main(["help"])
    assert set(BENCHMARKS) - {""} <= set(capsys.readouterr().out.split())
