"""An operator who has only `status -cluster` and one page, and is logged in as the tutorial's administrator.

Commands come from the page. Only paths, addresses and placeholders are replaced, and the programs that need a real machine.
"""

import json
import re
import signal
import subprocess

from tests.support.harness import environment, wait_until
from tests.support.manual import DOCS, administrator, shell_for
from tests.support.terminal import converse

PAGES = DOCS / "guides/emergencies"
STATUS = "conclave status -cluster"
_SHIMS = 'sudo() { shift 2; "$@"; }; journalctl() { cat "$JOURNAL"; }; df() { command df "$@" .; }\n'


def commands_on(page):
    """Return the lines of a page's shell blocks, and the commands in its text."""
    text = (PAGES / f"{page}.md").read_text()
    lines = "".join(re.findall(r"(?ms)^ *```sh\n(.*?)^ *```", text)).splitlines()
    spans = re.findall(r"`((?:conclave|systemctl|journalctl|chown|df) [^`]+)`", text)
    return {line.partition(" # ")[0].strip() for line in lines + spans}


def command_with(page, words):
    """Return the shortest command of a page that has these words."""
    return min((each for each in commands_on(page) if words in each), key=len)


class OnCall:
    """Works on the machine of `node`."""

    def __init__(self, page, cluster):
        self.page, self.cluster, self.node = page, cluster, cluster.leader()
        self.variables, self.seconds_max = {}, 90
        self.log_in()

    def log_in(self):
        node = self.cluster.leader()
        self.token = administrator(node.address, self.cluster.token, str(node.tls.file))

    def at(self, node):
        self.node = node
        return self

    def status(self):
        command = [*command_with(self.page, STATUS).split(), "-format=json"]
        done = subprocess.run(command, env=self._environment(), capture_output=True, text=True, check=False)
        assert done.stdout, done.stderr
        self.last = json.loads(done.stdout)
        is_denied = any(each["title"] == "Your token was rejected" for each in self.last["notices"])
        assert done.returncode == (2 if self.last["faults"] else int(is_denied))
        return self.last

    def wait(self, holds, what):
        try:
            return wait_until(lambda: holds(self.status()), what, self.seconds_max, poll_seconds=1)
        except AssertionError as error:
            error.add_note(json.dumps(self.last))
            raise

    def sees(self, name, cause, *, code=0, beside=()):
        """Wait for a fault that leads to the page, and for no others. Run any next command, and return the output."""

        def shown(status):
            faults = [each for each in status["faults"] if each["name"] not in beside]
            found = (each for each in faults if cause in f"{each['title']}: {each['cause']}")
            return {each["name"] for each in faults} == {name} and next(found, None)

        fault = self.wait(shown, f"the status shows {name}: {cause}")
        assert f"docs/guides/emergencies/{self.page}.md" in [each["page"] for each in (fault, *fault["alternatives"])]
        return fault["command"] and self.type(fault["command"], code)

    def sees_health(self):
        self.wait(lambda status: status["state"] == "healthy", "the status is healthy")

    def run(self, *selections, code=0, **placeholders):
        """Run the page's commands that have these words, and return the output of the last."""
        for words in selections:
            command, node = command_with(self.page, words), self.node
            places = {"/etc/conclave": node.config, "/var/lib/conclave": node.data}
            for old, new in (places | placeholders).items():
                command = command.replace(old, str(new))
            shown = self.type(re.sub(r"https://10\.0\.0\.\d:8200", node.address, command), code)
        return shown

    def type(self, command, code=0):
        if command.startswith("systemctl "):
            return self._systemctl(command.split()[1])
        variables = self._environment()
        typed = {"Key": [self.cluster.key], "Token": [self.variables.get("LOGIN", self.token)], "Continue": ["y"]}
        script = f"{_SHIMS}{command}\nexit"  # Without a waiting shell, a program that closes its terminal gets SIGHUP.
        result, shown = converse(shell_for(script, variables), typed, env=variables, cwd=variables["HOME"])
        assert result == code, f"{command} exits with {result}:\n{shown}"
        for name, value in re.findall(r"(?m)^(Nonce|OTP|Encoded)(?: Token)? +(\S+)\s*$", shown):
            self.variables[name.upper()] = value
        return shown

    def setting(self):
        return re.search(r"(?s)```hcl\n(.*?)```", (PAGES / f"{self.page}.md").read_text())[1]

    def _systemctl(self, verb):
        if verb == "reload":
            self.node.send(signal.SIGHUP)
        if verb in ("stop", "restart"):
            self.node.end(signal.SIGTERM)
        if verb in ("start", "restart"):
            self.node.start()
        return ""

    def _environment(self):
        node = self.node
        own = {"VAULT_ADDR": node.address, "VAULT_CACERT": str(node.tls.file), "JOURNAL": str(node.log)}
        return environment(self.cluster.directory, VAULT_TOKEN=self.token, **own, **self.variables)
