"""`conclave ssh`, with a script in the place of ssh. The test of the page about SSH logs in to a real sshd."""

import pytest

from conclave.cli.ssh_arguments import destination_of
from tests.cli.conftest import Shell

SIGNED = {"data": {"signed_key": "the certificate"}}
PASSWORD = {"lease_id": "l", "data": {"key": "once", "port": 2222}}


def install(shell: Shell, name: str) -> None:
    (shell.home / name).write_text('#!/bin/sh\necho $SSHPASS "$@" > "$HOME/called"\nexit 7\n')
    (shell.home / name).chmod(0o755)


@pytest.fixture(autouse=True)
def _home(shell: Shell) -> None:
    shell.set(PATH=str(shell.home))
    install(shell, "ssh")
    (shell.home / ".ssh").mkdir()
    (shell.home / ".ssh/id_ecdsa").write_text("-----BEGIN OPENSSH PRIVATE KEY-----")
    (shell.home / ".ssh/id_ecdsa.pub").write_text("the key", encoding="utf-16")


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("web", ("", "web", "")),
        ("ada@corp@web -p 22 ls -l x", ("ada@corp", "web", "22")),
        ("-i key -vp22 -l bob ada@web", ("bob", "web", "22")),
        ("web -oUser=bob -o HostName=other -- -p 1", ("bob", "other", "")),
        ("ssh://ada@[::1]:22", ("ada", "::1", "22")),
    ],
)
def test_the_destination_is_found_among_the_options(line: str, expected: tuple[str, str, str]) -> None:
    assert destination_of(line.split()) == expected


def test_arguments_and_exit_code_pass_through(shell: Shell) -> None:
    shell.server.respond("GET /v1/ssh/roles/r", body={"data": {"key_type": "ca"}})
    shell.server.respond("PUT /v1/ssh/sign/r", body=SIGNED)

    assert shell("ssh", "-role=r", "ada@127.0.0.1", "ps", "--format", "pid") == (7, "", "")
    assert (shell.home / "called").read_text().endswith(" ada@127.0.0.1 ps --format pid\n")
    assert shell.server.seen[-1].body.items() >= {"public_key": "the key", "valid_principals": "ada"}.items()


def test_a_role_with_fewer_extensions_gives_its_defaults(shell: Shell) -> None:
    shell.server.respond("PUT /v1/ssh/sign/r", 400, {"errors": ["extensions [permit-pty] are not on allowed list"]})
    shell.server.respond("PUT /v1/ssh/sign/r", body=SIGNED)

    assert (
        shell("ssh", "-mode=ca", "-role=r", "-no-exec", "-field=signed_key", "ada@127.0.0.1").out == "the certificate"
    )
    assert ["extensions" in seen.body for seen in shell.server.seen] == [True, False]


def test_a_private_key_is_never_sent(shell: Shell) -> None:
    done = shell("ssh", "-mode=ca", "-role=r", "-public-key-path=~/.ssh/id_ecdsa", "ada@127.0.0.1")

    assert (done.code, shell.server.seen) == (1, [])
    assert "is a private key" in done.err


def test_a_password_goes_to_sshpass_and_is_used_up_afterwards(shell: Shell) -> None:
    install(shell, "sshpass")
    shell.server.respond("PUT /v1/ssh/lookup", body={"data": {"roles": ["r"]}})
    shell.server.respond("PUT /v1/ssh/creds/r", body=PASSWORD)
    shell.server.respond("PUT /v1/ssh/verify", 400, {"errors": ["OTP not found"]})

    assert shell("ssh", "ada@127.0.0.1") == (7, "", "")
    assert (shell.home / "called").read_text() == "once -e ssh -p 2222 ada@127.0.0.1\n"
    assert shell.server.seen[-1].body == {"otp": "once"}


def test_a_password_is_printed_without_sshpass(shell: Shell) -> None:
    shell.server.respond("PUT /v1/ssh/creds/r", body=PASSWORD)

    assert shell("ssh", "-mode=otp", "-role=r", "ada@127.0.0.1", "-p", "23").out == "OTP for the session is: once\n"
    assert (shell.home / "called").read_text() == "ada@127.0.0.1 -p 23\n"


def test_flags_reach_the_server_and_ssh(shell: Shell) -> None:
    install(shell, "other")
    (shell.home / "own.pub").write_text("own key")
    shell.server.respond("PUT /v1/ca/sign/r", body=SIGNED)
    for_server = ["-mode=ca", "-role=r", "-mount-point=ca/", "-valid-principals=a,b", "-private-key-path=~/own"]
    for_ssh = ["-ssh-executable=other", "-strict-host-key-checking=no", "-user-known-hosts-file=hosts"]
    (shell.home / "ssh").unlink()

    shell("ssh", *for_server, *for_ssh, "ada@127.0.0.1")

    assert shell.server.seen[-1].body.items() >= {"public_key": "own key", "valid_principals": "a,b"}.items()
    assert (
        f"StrictHostKeyChecking=no -o UserKnownHostsFile=hosts -i {shell.home}/own "
        in (shell.home / "called").read_text()
    )


def test_the_issuer_of_host_keys_is_trusted_for_the_given_names(shell: Shell) -> None:
    (shell.home / "ssh").write_text(
        '#!/bin/sh\neval "$4"\nread -r line < "$UserKnownHostsFile"\necho "$2 $line" > ~/called\n'
    )
    shell.server.respond("PUT /v1/ssh/sign/r", body=SIGNED)
    shell.server.respond("GET /v1/hosts/public_key", body=b"ssh-rsa issuer\n")

    shell("ssh", "-mode=ca", "-role=r", "-host-key-mount-point=hosts", "-host-key-hostnames=127.*", "ada@127.0.0.1")

    assert (shell.home / "called").read_text() == "StrictHostKeyChecking=yes @cert-authority 127.* ssh-rsa issuer\n"
