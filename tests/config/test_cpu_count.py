"""conclave/config/cpu_count.py and the keys `workers` and `cache_bytes`."""

import pytest

from conclave.config import cpu_count
from conclave.config.reader import ConfigError, load
from conclave.config.schema import WORKERS_MAX

RAFT = 'storage "raft" { path = "/data" }'
REST = """
listener "tcp" { tls_disable = true }
api_addr = "http://127.0.0.1:8200"
cluster_addr = "https://127.0.0.1:8201"
"""


@pytest.fixture
def count(tmp_path):
    def count_of(line, storage=RAFT, **environment):
        file = tmp_path / "a.hcl"
        file.write_text(f"{storage}{REST}{line}\n")
        return cpu_count.worker_count(load([file], environment).config)

    return count_of


@pytest.mark.parametrize(("line", "expected"), [("workers = 1", 1), ("workers = 2", 2), ('workers = "32"', 32)])
def test_the_key_is_a_number_with_or_without_quotes(count, line, expected):
    assert count(line) == expected


@pytest.mark.parametrize("value", ["0", "-1", "33", "1.5", "true", '"many"', '"²"', "[2]"])
def test_other_values_are_rejected_by_name(count, value):
    with pytest.raises(ConfigError, match="workers"):
        count(f"workers = {value}")


@pytest.mark.parametrize("name", ["BAO_WORKERS", "VAULT_WORKERS"])
def test_the_environment_overrides_the_file(count, name):
    assert count("workers = 2", **{name: "5"}) == 5


def test_a_wrong_variable_is_rejected_by_name(count):
    with pytest.raises(ConfigError, match="BAO_WORKERS"):
        count("", BAO_WORKERS="0")


def test_storage_in_memory_has_one_process(count):
    assert count("workers = 4", 'storage "inmem" {}') == 1


@pytest.mark.parametrize(
    ("usable", "limits", "expected"), [(8, [], 8), (8, [6, 3], 3), (2, [4], 2), (99, [], WORKERS_MAX)]
)
def test_auto_takes_the_lowest_limit(count, monkeypatch, usable, limits, expected):
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(usable)))
    monkeypatch.setattr(cpu_count, "cpu_limits", lambda *_: limits)

    assert count('workers = "auto"') == expected


@pytest.mark.parametrize("line", ["", 'workers = ""'])
@pytest.mark.parametrize(
    ("usable", "files", "expected"),
    [
        (2, {}, 2),
        (12, {"memory.max": "max", "cpu.max": "max 100000"}, 8),
        (64, {"cpu.max": "1200000 100000"}, 12),
        (64, {"cpu.max": "4000000 100000"}, 20),
        (64, {"cpu.max": "250000 100000"}, 2),
        (64, {"cpu.max": "50000 100000"}, 1),
        (64, {"memory.max": 256 << 20}, 1),
        (64, {"memory.max": 8 << 30, "memory.high": 1 << 30}, 2),
        (64, {"memory.limit_in_bytes": 1600 << 20}, 3),
    ],
)
def test_the_default_stays_within_cores_and_memory(count, monkeypatch, tmp_path, line, usable, files, expected):
    for name, text in files.items():
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(usable)))
    monkeypatch.setattr("os.sysconf", {"SC_PHYS_PAGES": 10 << 10, "SC_PAGE_SIZE": 1 << 20}.get)
    monkeypatch.setattr(cpu_count, "_groups", lambda _: [tmp_path])

    assert count(line) == expected


def test_the_default_is_one_process_on_other_systems(count, monkeypatch):
    monkeypatch.setattr("sys.platform", "darwin")

    assert count("") == 1


@pytest.mark.parametrize(
    ("line", "machine_mib", "limits_mib", "processes", "expected_mib"),
    [
        ("", 65536, [256], 1, 32),
        ("cache_bytes = 0", 65536, [4096, 1024], 2, 64),
        ("", 2048, [1 << 43], 4, 64),
        ("", 65536, [], 2, 128),
        ("", 65536, [256], 4, 16),
        ("cache_size = 131072", 512, [], 1, 64),
        (f'cache_bytes = "{1 << 30}"', 65536, [2048], 2, 512),
    ],
)
def test_the_processes_share_a_cache_budget_that_follows_the_memory(
    monkeypatch, tmp_path, line, machine_mib, limits_mib, processes, expected_mib
):
    (tmp_path / "a.hcl").write_text(RAFT + REST + line)
    config = load([tmp_path / "a.hcl"], {}).config
    monkeypatch.setattr("os.sysconf", {"SC_PHYS_PAGES": machine_mib, "SC_PAGE_SIZE": 1 << 20}.get)
    monkeypatch.setattr(cpu_count, "memory_limits", lambda _: [each << 20 for each in limits_mib])

    assert cpu_count.process_cache_bytes(config, processes) == expected_mib << 20


@pytest.mark.parametrize("value", ["-1", "512", '"1GiB"', "true"])
def test_a_cache_budget_in_another_unit_is_rejected_by_name(count, value):
    with pytest.raises(ConfigError, match="cache_bytes"):
        count(f"cache_bytes = {value}")


def version_1(quota):
    return {"cpu,cpuacct/cpu.cfs_quota_us": quota, "cpu,cpuacct/cpu.cfs_period_us": "100000"}


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/", {"cpu.max": "200000 100000"}, [2]),
        ("0::/", {"cpu.max": "10000 100000"}, [1]),
        ("0::/", {"cpu.max": "max 100000"}, []),
        ("0::/", {"cpu.max": ""}, []),
        ("0::/a/b:c", {"a/b:c/cpu.max": "400000 100000", "a/cpu.max": "250000 100000"}, [4, 3]),
        ("0::/a", {"other/cpu.max": "100000 100000"}, []),
        ("5:memory:/docker/1\n4:cpu,cpuacct:/docker/1", version_1("150000"), [2]),
        ("4:cpu,cpuacct:/", version_1("-1"), []),
    ],
)
def test_the_limits_of_a_group_and_its_ancestors_are_rounded_up(tmp_path, groups, files, expected):
    tree = {"proc/self/cgroup": groups} | {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in tree.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")

    assert list(cpu_count.cpu_limits(tmp_path)) == expected


def test_a_system_without_control_groups_has_no_limits(tmp_path):
    assert list(cpu_count.cpu_limits(tmp_path)) == []
