"""Approvals in the command line. Scenarios that OpenBao supports also run on the real one."""

import json
import re
import signal
import sys
import time
from types import SimpleNamespace

import pytest

from conclave.cli.commands import approvals
from conclave.cli.policy_layout import format_policy
from conclave.client.errors import Rejected
from tests.agent.stand import BAO, dev_server, upstream
from tests.support.approvals import Office, guarded_rule
from tests.support.harness import conclave
from tests.support.programs import program

pytestmark = pytest.mark.servers
on_both = pytest.mark.parametrize("office", ["ours", "openbao"], indirect=True)
WAIT = "-wait-for-approval"
INVALID = "wrapping token is not valid or does not exist"


@pytest.fixture(scope="module")
def ours(tmp_path_factory):
    with dev_server(conclave(), tmp_path_factory.mktemp("ours")) as running:
        yield running


@pytest.fixture(scope="module")
def openbao(tmp_path_factory):
    with dev_server([BAO], tmp_path_factory.mktemp("openbao")) as running:
        yield running


@pytest.fixture
def office(request, shell):
    made = Office(request.getfixturevalue(getattr(request, "param", "ours")).address, "root")
    shell.set(BAO_ADDR=made.address, BAO_TOKEN=made.alice)
    return made


@pytest.fixture
def meanwhile(monkeypatch):
    """Return a function that sets what happens in each pause of a waiting command; that gets the last printed accessor."""

    def arrange(step):
        def sleep(_):
            step(["", *re.findall(r"approval approve (\S+)", sys.stderr.getvalue())][-1])

        monkeypatch.setattr("conclave.client.approvals.time", SimpleNamespace(sleep=sleep, monotonic=time.monotonic))

    return arrange


def filed(shell, *words):
    done = shell(*words, "-format=json")
    assert done.code == (0 if {"read", "get"} & set(words) else 2)
    assert "has not run yet" in done.err
    info = json.loads(done.out)["wrap_info"]
    return info["accessor"], info["token"]


@on_both
def test_a_read_is_unwrapped_only_after_another_member_has_approved_it(shell, office):
    accessor, token = filed(shell, "kv", "get", f"{office.name}/db")

    assert "cannot be approver" in shell("approval", "approve", accessor).err
    shell.set(BAO_TOKEN=office.carol)
    assert "Success" not in shell("approval", "approve", accessor).out
    assert INVALID in shell("unwrap", token).err
    shell.set(BAO_TOKEN=office.bob)
    assert re.search(rf"pending.*read.*{office.secret}", shell("approval", "read", accessor).out, re.DOTALL)
    assert "Success" in shell("approval", "approve", accessor).out
    shell.set(BAO_TOKEN=office.alice)
    assert "hunter2" in shell("unwrap", token).out


@on_both
def test_a_write_runs_only_at_its_release_after_all_approvals(shell, office):
    office.guard(approvals=2)
    shell.set(BAO_TOKEN=office.carol)
    accessor, token = filed(shell, "kv", "put", f"{office.name}/db", "password=new")

    assert office.decide(accessor).data == {"approved": False}
    assert shell("unwrap", token).code == 2
    assert office.decide(accessor, token=office.alice).data == {"approved": True}
    assert office.decide(accessor, "request").data["request_data"]["data"] == {"password": "new"}
    assert office.stored() == {"password": "hunter2"}
    assert shell("unwrap", token).code == 0
    assert office.stored() == {"password": "new"}


def test_ignored_fields_are_named_apart_from_the_data(shell, office):
    accessor, _ = filed(shell, "write", f"{office.name}/config", "max_versions=1", "CAS_required=true")

    shown = shell("approval", "read", accessor).out

    assert re.search(r'Data +{"max_versions":"1"}\nIgnored fields +CAS_required\n', shown)


@on_both
def test_commands_wait_for_their_results(shell, office, meanwhile):
    meanwhile(office.decide)

    assert shell("kv", "put", WAIT, f"{office.name}/db", "password=new").code == 0
    assert shell("kv", "get", WAIT, "-field=password", f"{office.name}/db").out == "new"
    assert shell("kv", "rollback", WAIT, "-version=1", f"{office.name}/db").code == 0
    assert office.stored() == {"password": "hunter2"}


@on_both
def test_a_command_does_not_claim_that_a_held_request_has_run(shell, office):
    office.guard("sys/policies/acl/*")

    for done in shell("policy", "delete", "x"), shell("policy", "read", "default"):
        assert (done.code, done.out.split()[4]) == (2, "wrapping_token:")


@on_both
def test_a_guarded_secret_is_never_taken_for_an_empty_one(shell, office):
    office.guard(controlled=["read"])
    shell.set(EDITOR="true")
    path = f"{office.name}/db"

    for line in (
        f"kv get -field=password {path}",
        f"kv copy {path} {path}2",
        f"kv edit {path}",
        f"kv diff {path} {path}2",
    ):
        done = shell(*line.split())
        assert done.code, line
        assert "needs an approval" in done.err + done.out, line
    with pytest.raises(Rejected, match="needs an approval"):
        upstream(office.address).call("GET", office.secret, office.alice)


@pytest.mark.parametrize(
    "line",
    [
        "kv get -field=password {}",
        "kv rollback -version=1 {}",
        "kv patch -method=rw {} a=b",
        "kv edit {}",
        "run -mask -path={} -- true",
    ],
)
def test_a_command_that_needs_a_value_files_no_request_unless_it_waits(shell, office, line):
    shell.set(EDITOR="true")

    done = shell(*line.format(f"{office.name}/db").split())

    assert (done.code, office.inbox()) == (2, [])
    assert f"Add {WAIT}" in done.err


def test_a_deletion_is_one_request_and_its_empty_response_is_a_success(shell, office):
    accessor, token = filed(shell, "kv", "delete", f"{office.name}/db")
    assert office.inbox() == [accessor]
    office.decide(accessor)

    assert [shell("unwrap", token).code for _ in range(2)] == [0, 2]
    assert office.stored() is None


def test_a_listing_can_wait(shell, office, meanwhile):
    meanwhile(office.decide)

    assert shell("kv", "list", WAIT, office.name).out.split()[2:] == ["db"]


def test_unwrap_can_wait(shell, office, meanwhile):
    accessor, token = filed(shell, "read", office.secret)
    meanwhile(lambda _: office.decide(accessor))

    assert "hunter2" in shell("unwrap", WAIT, token).out


def test_a_wait_keeps_the_requested_wrapping(shell, office, meanwhile):
    meanwhile(office.decide)

    token = shell("read", WAIT, "-wrap-ttl=1m", "-field=wrapping_token", office.secret).out

    assert "hunter2" in shell("unwrap", token).out


def test_a_wait_ends_with_a_denial_or_a_withdrawal(shell, office, meanwhile):
    meanwhile(lambda accessor: office.decide(accessor, "deny", reason="not today"))
    assert "bob: not today" in shell("kv", "patch", WAIT, f"{office.name}/db", "a=b").err
    meanwhile(lambda accessor: office.decide(accessor, "withdraw", office.alice))
    assert "was withdrawn" in shell("read", WAIT, office.secret).err


@pytest.mark.own_process
def test_an_interrupted_or_failed_wait_leaves_no_request(shell, office, meanwhile):
    def interrupt(_):
        raise KeyboardInterrupt

    meanwhile(interrupt)
    assert shell("read", WAIT, office.secret).code == 130
    meanwhile(lambda _: signal.raise_signal(signal.SIGTERM))
    with pytest.raises(SystemExit, match="143"):
        shell("read", WAIT, office.secret)
    meanwhile(office.decide)
    assert "No value found" in shell("read", WAIT, f"{office.secret}-missing").err
    assert office.inbox() == []


def test_the_inbox_shows_requests_without_control_characters(shell, office):
    assert shell("approval", "list").out == "No open requests.\n"
    first, _ = filed(shell, "write", office.secret, "a=\x9b2J\u202e")
    second, _ = filed(shell, "read", office.secret)
    assert shell("approval", "withdraw", second).code == 0
    shell.set(BAO_TOKEN=office.bob)
    assert shell("approval", "deny", "-reason=\x1b[2J", first).code == 0

    assert [line.split()[:2] for line in shell("approval", "list").out.splitlines()[2:]] == [[first, "denied"]]
    assert shell("approval", "read", first).out.replace("\n", "").isprintable()


def test_the_inbox_names_the_requester_by_the_login():
    found = {"approved": False, "request_path": "a", "requester_entity": "entity_dd6cea5d"}

    assert "Person" in approvals._COLUMNS
    assert approvals._facts(found | {"requester_name": "ann"})["Person"] == "ann"
    assert approvals._facts(found)["Person"] == "entity_dd6cea5d"


def test_a_request_shows_its_reason_and_keys_and_stays_in_the_history(shell, office):
    accessor, token = filed(shell, "kv", "put", "-approval-reason=Störung: 100%25", f"{office.name}/db", "a, b=new")
    shell.set(BAO_TOKEN=office.bob)

    assert "Störung: 100%25" in shell("approval", "list").out
    assert re.search(r'Adds +"a, b"\nRemoves +password', shell("approval", "read", accessor).out)
    assert shell("approval", "list", "-history").out == "No ended requests.\n"
    shell("approval", "approve", "-comment=go on", accessor)
    shell("unwrap", token)
    assert re.search(rf"{accessor} +ran +alice", shell("approval", "list", "-history").out)
    assert re.search(r"ran.*bob: go on", shell("approval", "read", accessor).out, re.DOTALL)


@pytest.mark.parametrize("office", ["openbao"], indirect=True)
def test_openbao_approves_without_the_comment_and_has_no_history(shell, office):
    accessor, _ = filed(shell, "read", "-approval-reason=why", office.secret)
    shell.set(BAO_TOKEN=office.bob)

    done = shell("approval", "approve", "-comment=fine", accessor)

    assert (done.code, done.err) == (0, "This server stores no comments.\n")
    shell.set(BAO_TOKEN="root")
    assert "does not support this command" in shell("approval", "list", "-history").err


@pytest.mark.programs("vault")
def test_a_vault_without_control_groups_is_named_as_the_cause(shell, tmp_path):
    with dev_server([program("vault")], tmp_path) as vault:
        shell.set(BAO_ADDR=vault.address, BAO_TOKEN="root")
        for line in ("list", "read x", "approve x", "deny x", "withdraw x"):
            done = shell("approval", *line.split())
            assert (done.code, "does not support this command" in done.err) == (2, True), done.err


def test_the_tools_for_policies_know_control_groups(shell, office, tmp_path):
    shell.set(BAO_TOKEN="root")
    (tmp_path / "test").write_text(f"policy {office.name}\napproval read {office.secret}\ndeny read {office.secret}")
    explain = ("policy", "explain", f"-policy={office.name}")

    assert re.match(rf"needs an approval: .* by 1 of '{office.name}'", shell(*explain, "read", office.secret).out)
    assert "would allow" not in shell(*explain, "scan", office.secret).out
    assert shell("policy", "test", str(tmp_path / "test")).out.startswith("line 3: expected deny")
    survey = office.root.write("sys/policies/access", {"operation": "read", "path": office.secret}).data
    assert [each["effect"] for each in survey["policies"]] == ["approval"]
    assert format_policy(re.sub(r" +", " ", guarded_rule("a"))) == guarded_rule("a")


@pytest.mark.parametrize(
    ("controlled", "warning"), [("update", 'but not for "patch"'), ("scan", "needs no approval for any")]
)
def test_a_control_group_with_a_gap_gets_a_warning(office, controlled, warning):
    found = office.root.write("sys/policies/check", {"policy": guarded_rule(office.secret, [controlled])}).data

    assert warning in found["warnings"][0]["message"]


@pytest.mark.parametrize(
    ("warnings", "unwraps", "text"), [(["this request needs an approval"], 2, "hunter2"), ([], 1, "may have run")]
)
def test_a_wait_survives_outages_and_repeats_a_release_only_on_conclave(
    shell, server, meanwhile, warnings, unwraps, text
):
    meanwhile(lambda _: None)
    server.respond("GET /v1/a", body={"wrap_info": {"token": "t", "accessor": "a", "ttl": 600}, "warnings": warnings})
    for route in ("lookup", "unwrap"):
        server.respond(f"PUT /v1/sys/wrapping/{route}", 503, {"errors": ["no leader"]})
        server.respond(f"PUT /v1/sys/wrapping/{route}", body={"data": {"password": "hunter2"}})

    done = shell("read", WAIT, "a")

    assert text in done.out + done.err
    assert sum("wrapping/unwrap" in str(each) for each in server.seen) == unwraps


def test_an_edit_reports_a_conflict_if_the_secret_changes_after_the_approval(shell, office, meanwhile):
    office.guard(controlled=["update"])
    shell.set(EDITOR="sed -i s/hunter2/new/")
    meanwhile(lambda accessor: (office.decide(accessor), office.root.write(office.secret, {"data": {"a": "b"}})))

    assert "changed while you edited it" in shell("kv", "edit", WAIT, f"{office.name}/db").err
    assert office.stored() == {"a": "b"}


def test_an_edit_waits_for_its_read_and_its_write(shell, office, meanwhile):
    shell.set(EDITOR="sed -i s/hunter2/new/")
    meanwhile(office.decide)

    assert shell("kv", "edit", WAIT, f"{office.name}/db").err.count("Waiting") == 2
    assert office.stored() == {"password": "new"}
