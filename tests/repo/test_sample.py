"""The sample of `make test` has the whole core, a real cluster, and each engine and auth method."""

from tests.runner.core import ROOT
from tests.runner.sample import EVERY, sample_of, step_in

FILES = [each.relative_to(ROOT).as_posix() for each in (ROOT / "tests").rglob("test_*.py")]


def cases(file):
    return [f"tests/{file}.py::test_a[{number}]" for number in range(9)]


def test_each_path_of_the_table_has_tests():
    assert [path for path in EVERY if not any(file.startswith(path) for file in FILES)] == []


def test_a_matrix_keeps_three_cases_but_in_the_core_all():
    ordinary, core = cases("formats/test_hcl"), cases("core/policy/test_acl")

    assert sample_of([*ordinary, *core, *cases("e2e/ui/test_kv")]) == {*ordinary[::3], *core}


def test_a_real_cluster_and_tests_of_each_engine_and_auth_method_stay():
    def owners(files):
        found = (file.split("/")[1:3] for file in files)
        return {
            (kind, name.removeprefix("test_").removesuffix(".py"))
            for kind, name in (each for each in found if each[1:])
        }

    built_in = {(kind, each.stem) for kind in ("engines", "methods") for each in (ROOT / "conclave" / kind).iterdir()}

    assert set() < built_in & owners(FILES) <= owners(filter(step_in, FILES))
    assert step_in("tests/e2e/processes/test_cluster.py") == 1
