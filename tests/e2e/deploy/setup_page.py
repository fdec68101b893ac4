"""Machines with a real systemd, and an operator who follows docs/tutorials/setup.md on them: `make suite NAME=setup`.

The script `setup` installs Conclave into an image, without the extra `s3`. It runs the tests in a network namespace whose
only interface is loopback, with the page's addresses. The containers share it. Only placeholders and the bucket's name
are replaced.
"""

import os
import re
import secrets
import shlex
import subprocess
import sys

from tests.support.harness import wait_until
from tests.support.manual import blocks_of, shell_for
from tests.support.terminal import converse

PAGE = "tutorials/setup.md"
PASSWORD = "correct horse battery"
LOGIN = "conclave login -method=userpass username=alice"
INSTALL, FOUND, INVITE, JOIN, BACK_UP, DRILL, LAPTOP, ROLE, APPLICATION = blocks_of(PAGE)
BLOCK_SECONDS_MAX = 150
"""Ends a command that asks an unexpected question."""


def podman(*arguments, text=None):
    done = subprocess.run(["podman", *arguments], input=text or "", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Container:
    """A machine, with a root shell that keeps its exports until a reboot."""

    def __init__(self, number, bucket):
        self.number, self.address, self._bucket = number, f"10.0.0.{number}", bucket
        self._name = f"conclave-setup-{number}-{secrets.token_hex(4)}"
        options = ["--systemd=always", "--privileged", "--network=host", f"--hostname=machine-{number}"]
        podman("run", "-d", "--name", self._name, *options, os.environ["SETUP_IMAGE"], "/sbin/init")
        self._wait_booted()

    def _wait_booted(self):
        ask = "systemctl is-system-running --wait || true"
        wait_until(lambda: self.run(ask).strip() in ("running", "degraded"), "it has booted", poll_seconds=0.5)

    def run(self, script, text=None):
        """Run something that is not on a page, without a terminal."""
        return podman("exec", "-i", "-w", "/root", self._name, *shell_for(script, {}), text=text)

    def type(self, block, typed):
        """Type a block at a terminal, and return what was shown."""
        block = block.replace("NODE=1", f"NODE={self.number}").replace("example-backups", self._bucket.name)
        block = block.replace("deploy/install /opt/conclave s3\n", "")
        script = f"[ ! -f /run/exported ] || . /run/exported\n{block}\nexport -p >/run/exported"
        command = ["podman", "--log-level=error", "exec", "-it", "-w", "/root", "-e", "NO_COLOR=1", self._name]
        code, shown = converse(
            [*command, "timeout", "--foreground", str(BLOCK_SECONDS_MAX), *shell_for(script, {})], typed
        )
        sys.stdout.write(f"\n--- machine {self.number}\n{block}\n{shown}")
        assert code == 0, f"{block}\n{shown}\n{self.run('journalctl -u conclave -n 30')}"
        return shown

    def reboot(self):
        podman("restart", "--time=90", self._name)
        self._wait_booted()

    def destroy(self):
        podman("rm", "--force", "--time=0", self._name)


def export_of(bucket):
    return shlex.join(["export", *(f"{name}={value}" for name, value in bucket.variables.items())])


class Operator:
    """Knows only the pages, and what the commands have shown.

    Attributes:
        seal: the text of seal.hcl; empty for key shares.
        commands: the lines that were typed after the installation, on all machines.
    """

    def __init__(self, bucket, seal="", seal_token="", seal_ca=""):
        self.bucket, self.seal, self.seal_token, self._seal_ca = bucket, seal, seal_token, seal_ca
        self.machines, self.commands, self.shares, self.invitations = {}, [], [], {}

    def close(self):
        while self.machines:
            self.machines.popitem()[1].destroy()

    def install(self, number):
        machine = self.machines[number] = Container(number, self.bucket)
        machine.type(INSTALL.commands, {})
        return machine

    def save_seal(self, machine):
        if self.seal:
            machine.run("umask 077; cat >seal.hcl", self.seal)
            machine.run("cat >/etc/ssl/keys-ca.pem", self._seal_ca)

    def type(self, machine, commands):
        """Type commands, with the flags that the pages name for automatic unseal, and answer their questions."""
        if self.seal:
            commands = re.sub(r"conclave setup(?! -join)", r"\g<0> -seal=seal.hcl", commands)
            commands = commands.replace("backup drill", "backup drill -seal-config=seal.hcl")
        self.commands += commands.splitlines()
        typed = {
            "[Pp]assword": [PASSWORD],
            "Invitation": [self.invitations.get(machine.address, "")],
            "Continue|stored": ["y"],
            "Key": self.shares[2:] or [""],
            "token": [self.seal_token],
        }
        return machine.type(commands, typed)

    def follow(self, machine, block):
        block.check(shown := self.type(machine, block.commands))
        return shown

    def set_up(self):
        """Follow the tutorial until the backup is tested."""
        first, *others = map(self.install, (1, 2, 3))
        self.save_seal(first)
        shown = self.follow(first, FOUND)
        self.shares = re.findall(r"Key \d: (\S+)", shown)
        self.fingerprint = re.search(r"sha256:[0-9a-f]{64}", shown)[0]
        self.add(first, others)
        self.type(first, export_of(self.bucket))
        self.follow(first, BACK_UP)
        self.follow(first, DRILL)
        self.commands_of_tutorial = list(self.commands)

    def add(self, member, machines, invite=INVITE.commands, join=JOIN):
        words = re.findall(r"\S{100,}", self.type(member, invite))
        self.invitations |= zip((each.address for each in machines), words, strict=True)
        for machine in machines:
            self.follow(machine, join)

    def unseal(self, machine):
        if not self.seal:
            self.type(machine, "conclave operator unseal\n" * 3)
        wait_until(lambda: machine.run("! conclave status >/dev/null || echo yes"), "it is unsealed", poll_seconds=1)

    def wait_healthy(self, machine):
        """Wait until the cluster has no fault, tolerates a failure, and consists of the machines."""
        self.type(machine, LOGIN)

        def healthy():
            sys.stdout.write(shown := machine.run("conclave status -cluster || true"))
            return re.search(r"Cluster: +healthy", shown) and "No failure tolerance" not in shown and shown

        shown = wait_until(healthy, "the cluster is healthy", 90, poll_seconds=2)
        names = {address: name for name, address in re.findall(r"(?m)^(\S+) .* https://(\S+):8200$", shown)}
        assert set(names) == {each.address for each in self.machines.values()}
        assert "offsite is running" in shown
        return names
