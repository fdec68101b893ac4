"""The package's rule for the audit log, with the real logrotate and a stand-in for systemctl."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.e2e.events.test_audit_chain import audited, load, verify
from tests.support.harness import environment, wait_until
from tests.support.manual import administrator, blocks_of, follow
from tests.support.programs import program

ROOT = Path(__file__).parents[3]
RULE = (ROOT / "deploy/debian/logrotate").read_text()
MACHINE_DEFAULTS = "rotate 1\nmaxage 1\ncreate\ncopytruncate\n"


def rotate(directory, systemctl, rule=RULE):
    rule = rule.replace("su conclave conclave", f"su {directory.owner()} {directory.group()}")
    for name, text, mode in (
        ("logrotate.conf", MACHINE_DEFAULTS + rule.replace("/var/log/conclave", str(directory)), 0o600),
        ("systemctl", f"#!/bin/sh\n{systemctl}\n", 0o700),
    ):
        (directory / name).touch(mode)
        (directory / name).write_text(text)
    command = [program("logrotate"), "--force", "--state=logrotate.state", "logrotate.conf"]
    subprocess.run(command, cwd=directory, env={"PATH": f"{directory}:{os.defpath}"}, check=True)


def test_a_chain_stays_intact_through_rotations_under_load(tmp_path):
    file = tmp_path / "audit.log"
    with audited(tmp_path, 1) as cluster:
        with load(cluster):
            for day in (1, 2, 3):
                rotate(tmp_path, f'[ "$1" != reload ] || kill -HUP {cluster.leader().pids()[0]}')
                wait_until(lambda: file.exists() and file.stat().st_size, "the new file has records")
                max(tmp_path.glob("audit.log-*")).rename(f"{file}-2001091{day}-100000000{day}")

        files = sorted(tmp_path.glob("audit.log*"))
        code, output = verify(cluster, *files)

    assert code == 0, output
    assert [each.suffix == ".gz" for each in files] == [False, True, True, False]
    assert {each.stat().st_mode & 0o777 for each in files} == {0o600}


@pytest.mark.programs("jq")
def test_the_guide_finds_a_person_in_rotated_files_and_behind_a_child_token(tmp_path):
    [search] = [each.commands for each in blocks_of("guides/operate/audit.md") if "-who=" in each.commands]
    with audited(tmp_path, 1) as cluster:
        node = cluster.leader()
        token = administrator(node.address, cluster.token)
        child = node.request("PUT", "auth/token/create", {}, token)[1]["auth"]
        for day in (1, 2):
            node.request("GET", "secret/data/shop/db", None, child["client_token"])
            rotate(tmp_path, f'[ "$1" != reload ] || kill -HUP {node.pids()[0]}')
            wait_until((tmp_path / "audit.log").exists, "the new file exists")
            max(tmp_path.glob("audit.log-*")).rename(tmp_path / f"audit.log-2001091{day}-100000000{day}")

        variables = environment(tmp_path, VAULT_ADDR=node.address, VAULT_TOKEN=token)
        search = search.replace("/var/log/conclave", str(tmp_path)).replace("> alice.csv", "")
        lines = follow(search, variables).stdout.splitlines()

    assert list(tmp_path.glob("audit.log-*.gz"))
    assert [child["entity_id"] in line for line in lines if "secret/data/shop/db" in line] == [True] * 2


@pytest.mark.parametrize(
    ("rule", "count"), [(RULE, 101), (RULE.replace("rotate 36500", "rotate 90"), 90)], ids=["all", "90"]
)
def test_old_files_of_a_stopped_node_are_deleted_only_if_the_operator_asks(tmp_path, rule, count):
    for number in range(100):
        (old := tmp_path / f"audit.log-20010909-{10**9 + number}.gz").touch()
        os.utime(old, (10**9, 10**9))
    (tmp_path / "audit.log").write_text("record\n")

    rotate(tmp_path, "exit 3", rule)

    assert len(list(tmp_path.glob("audit.log-*"))) == count


def test_the_guide_shows_the_rule_and_the_example_writes_its_file():
    assert RULE in (ROOT / "docs/guides/operate/audit.md").read_text()
    assert f'"{RULE.split()[0]}"' in (ROOT / "deploy/conclave.hcl").read_text()


def test_the_rule_has_a_count_that_logrotate_3_14_accepts():
    [count] = [line.split()[1] for line in RULE.splitlines() if line.split()[0] == "rotate"]

    assert int(count) > 0
