"""The commands of the guide "Replication", with the events that it describes between them."""

import re
from pathlib import Path

import pytest

from tests.e2e.backup.archives import CONFIG, write
from tests.e2e.replication.regions import catch_up, local_archive, region, status, wait_status
from tests.support.harness import STATIC_SEAL, environment
from tests.support.manual import administrator, follow

pytestmark = pytest.mark.slow
PAGE = Path(__file__).resolve().parents[3] / "docs/guides/operate/replication.md"
SECTIONS = dict(re.findall(r"^##+ (.*?)\n(.*?)(?=^##|\Z)", PAGE.read_text("utf-8"), re.DOTALL | re.MULTILINE))


def commands(section):
    return "".join(re.findall(r"^```sh\n(.*?)^```", SECTIONS[section], re.DOTALL | re.MULTILINE))


def audited(directory, name, **settings):
    block = f'audit "file" "main" {{ options {{ file_path = "{directory / name}.audit" }} }}'
    return region(directory, name, more_config=block, **settings)


@pytest.fixture
def guide(tmp_path):
    """Follow "Set up"; yield both clusters, and a function that runs a script and returns its output."""

    def run(script, **more):
        addresses = {"EAST": east.nodes[0].address, "WEST": west.nodes[0].address, "VAULT_ADDR": west.nodes[0].address}
        variables = environment(tmp_path, **addresses, **{"VAULT_TOKEN": token} | more)
        done = follow(script, variables)
        return done.stdout + done.stderr

    with audited(tmp_path, "east") as east, audited(tmp_path, "west", seal=STATIC_SEAL) as west:
        east.start()
        token = administrator(east.leader().address, east.token)
        write(east, CONFIG, **local_archive(tmp_path))
        west.form()
        (tmp_path / "west.token").write_text(west.token + "\n")
        assert "stream-wals" in run(commands("Set up"))
        west.token = east.token
        east.write(east.leader(), "team/database", password="replicated")
        catch_up(west, east)
        yield east, west, run


def test_a_drill_switches_over_and_back(guide):
    east, west, run = guide

    output = run(commands("Run a drill"))

    assert "replicated" in output
    assert "discarded" not in output
    assert catch_up(west, east)["secondary_id"] == "west"


def test_a_write_that_a_disaster_has_lost_is_recovered_after_the_failback(guide, tmp_path):
    east, west, run = guide
    unreachable = (tmp_path / "archives").rename(tmp_path / "unreachable")
    east.write(east.leader(), "team/late", password="lost")
    east.stop()
    unreachable.rename(tmp_path / "archives")
    wait_status(west, reason="")

    assert "Promoted with all writes until" in run(commands("After a disaster"))
    assert west.read(west.leader(), "team/database") == {"password": "replicated"}
    east.start_nodes()
    east.unseal(*east.nodes)
    wait_status(east, state="idle")
    file = re.findall(r"file://(\S+\.snap)", run(commands("Fail back")))[-1]
    loaded = f"$(conclave operator raft snapshot load -field=snapshot_id {file})"
    run(f"VAULT_ADDR=$EAST; conclave recover -snapshot-id={loaded} secret/data/team/late")

    assert east.read(east.leader(), "team/late") == {"password": "lost"}


def test_the_secondarys_own_keys_promote_it(guide):
    east, west, run = guide
    east.stop()
    export, start, enter, rest = commands("Without a valid token").split("\n", 3)

    shown = dict(re.findall(r"^(Nonce|OTP) +(\S+)$", run(f"{export}\n{start}", VAULT_TOKEN=""), re.MULTILINE))
    entered = run(enter.partition("#")[0] + west.key, NONCE=shown["Nonce"], VAULT_TOKEN="")
    run(rest, ENCODED=re.findall(r"Encoded Token +(\S+)", entered)[0], OTP=shown["OTP"], VAULT_TOKEN="")

    assert west.read(west.leader(), "team/database") == {"password": "replicated"}


def test_a_removed_secondary_becomes_idle(guide):
    east, west, run = guide

    run(commands("Remove a secondary"))

    wait_status(west, state="idle")
    assert status(east) == {"mode": "disabled"}
