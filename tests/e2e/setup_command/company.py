"""The machines, people and programs of `test_week.py`. Each has a shell, in which it follows pages of the manual.

A recipe is changed only in its names, paths and addresses, and by the `-dir` that replaces root and systemd.
"""

import json
import os
import re
import shlex
import shutil
import signal
import ssl
import tempfile
import time
from http.client import HTTPSConnection
from pathlib import Path

from tests.support.harness import ask, environment, wait_until
from tests.support.logins import BROWSER
from tests.support.manual import DOCS, Block, blocks_of, follow, shell_for
from tests.support.terminal import converse

TUTORIAL, SINGLE_SIGN_ON = "tutorials/setup.md", "guides/auth/single-sign-on.md"
SECRETS = ("shop/db", "bank/db", "payments/api", "users/carol/notes", "users/dave/notes", "users/erin/notes")


def recipe(page, words, names=None):
    """Return the only shell block of a page that has these words, with other names in its commands and its output."""
    found = [each for each in blocks_of(page) if words in each.commands]
    assert len(found) == 1, f"{page} has {len(found)} blocks with {words!r}"
    commands, output = found[0]
    for old, new in (names or {}).items():
        assert old in commands + output, f"the block with {words!r} in {page} lacks {old!r}"
        commands, output = commands.replace(old, new), output.replace(old, new)
    return Block(commands, output)


def quoted(page, command):
    """Return a command that a page has within a sentence."""
    assert f"`{command}`" in (DOCS / page).read_text("utf-8"), f"{page} lacks {command!r}"
    return command


class Shell:
    """A shell with its own home. It keeps its variables between commands, in a file outside that home."""

    def __init__(self, home, **variables):
        home.mkdir(exist_ok=True)
        self.home, self._kept = home, home.with_suffix(".variables")
        self._variables = environment(home, AWS_EC2_METADATA_DISABLED="true", **variables)
        self.forget_variables()

    def export(self, **variables):
        self.run("\n".join(f"export {name}={shlex.quote(value)}" for name, value in variables.items()))

    def forget_variables(self):
        self._kept.write_text("")

    def follow(self, block, answers=None):
        """Type a recipe at a terminal, check that it shows what the page shows, and return all that it has shown."""
        shown = self.type(block.commands, answers)
        block.check(_with_the_manuals_addresses(shown))
        return shown

    def type(self, commands, answers=None):
        command = shell_for(self._script(commands), self._variables)
        code, shown = converse(command, answers or {}, env=self._variables, cwd=self.home)
        assert code == 0, f"{commands}\n{shown}"
        return shown

    def run(self, commands, exit_code=0):
        """Run commands without a terminal. Return their output, or their errors if they must fail."""
        done = follow(self._script(commands), self._variables, exit_code)
        return done.stderr if exit_code else done.stdout

    def json(self, command):
        return json.loads(self.run(command))

    def variable(self, name):
        return self.run(f'printf %s "${name}"')

    def _script(self, commands):
        assert not re.search(r"10\.0\.0\.|https://[\w.]*example\.com", commands), f"not on loopback: {commands}"
        kept, names = shlex.quote(str(self._kept)), re.findall(r"(?m)^(?:export )?(\w+)=", commands)
        # In `VAULT_TOKEN=… conclave …`, the variable does not outlast the command.
        keep = "".join(f"\n[ ! -v {name} ] || declare -p {name} >>{kept}" for name in names)
        return f". {kept}\n{commands}{keep}"


def _with_the_manuals_addresses(shown):
    """A node's id has its port, too, unless that is 8200."""
    shown = re.sub(r"127\.0\.0\.(\d)-\d+", r"10.0.0.\1", shown)
    return re.sub(r"(https://[\w.]+):\d+", r"\1:8200", shown).replace("https://127.", "https://10.")


class Server(Shell):
    """The operator's shell on a machine of the cluster."""

    def __init__(self, box):
        super().__init__(box.home)
        self.machine, self.address, self.url = box.machine, box.address, f"https://{box.address}"
        self.setup = f"conclave setup {shlex.quote(f'-dir={box.root}')}"
        self._rotation, self._rotated_second = "", 0

    def set_up(self, block, answers):
        """Follow a recipe with `conclave setup`, and note the command for logrotate that it prints."""
        shown = self.follow(block._replace(commands=block.commands.replace("conclave setup", self.setup)), answers)
        [self._rotation] = re.findall(r"rotate the audit log daily: (logrotate [^\r\n]+)", shown)
        return shown

    def rotate_audit_log(self):
        """Run the command that `setup` has printed, as if a day had passed."""
        # The old file is named after the present second, and logrotate's clock lags by some milliseconds.
        wait_until(lambda: time.time() > self._rotated_second + 1.1, "the next second has begun")
        log = self.machine.logs / "server.log"
        reloads = log.read_text().count("reloaded: ")
        self.run(f"{self._rotation} --force")
        self._rotated_second = int(time.time())
        wait_until(lambda: log.read_text().count("reloaded: ") > reloads, "the server has reloaded")

    def cut_power(self):
        """Kill the server with its workers. `setup` has started them in a process group of their own."""
        os.killpg(os.getpgid(int(self.machine.pid_file.read_text())), signal.SIGKILL)
        wait_until(lambda: not self.machine.is_running(), "the server has ended")
        self.forget_variables()

    def request(self, method, path, body=None, token=""):
        trust = ssl.create_default_context(cafile=self.machine.tls / "ca.pem")
        return ask(HTTPSConnection(self.address, timeout=30, context=trust), method, path, body, token)


class Person(Shell):
    """A person at a laptop, who has connected it as the tutorial says. Without a load balancer, it uses one node."""

    def __init__(self, home, password, server, fingerprint):
        super().__init__(home)
        self.name, self.password = home.name, password
        names = {"https://vault.example.com:8200": server.url, "FINGERPRINT": fingerprint, "alice": self.name}
        self.follow(recipe(TUTORIAL, "servers add", names), {"Password": [password]})
        self.token = self.run("conclave print token").strip()


class ProviderUser(Shell):
    """A person at a laptop, who logs in through the company's identity provider."""

    def __init__(self, home, claims, provider, server):
        super().__init__(home, VAULT_ADDR=server.url, VAULT_CACERT=str(home / "ca.pem"), BROWSER=BROWSER)
        shutil.copy(server.machine.tls / "ca.pem", home)
        self.name, self._claims, self._provider = claims["email"], claims, provider
        self.log_in()
        self.token = self.run("conclave print token").strip()

    def log_in(self, exit_code=0):
        self._provider.user = self._claims
        return self.run(recipe(SINGLE_SIGN_ON, "login -method=oidc", {"=oidc": "=oidc port=0"}).commands, exit_code)


class Company:
    """All that outlasts a day. Alice is the tutorial's administrator."""

    def __init__(self, directory, new_box, bucket, issuer, provider):
        self.directory, self.bucket, self.issuer, self.provider = directory, bucket, issuer, provider
        self._new_box = new_box
        self.servers = [Server(new_box()) for _ in range(3)]
        self.shares, self.fingerprint, self.gaps_in_the_logs = [], "", []
        self.alice = self.carol = self.dave = self.erin = self.application = self.child_token = None
        self.dave_by_sso = self.frank = self.grace = self.sso_child_token = None

    def laptop_of(self, name, password):
        return Person(self.directory / name, password, self.servers[0], self.fingerprint)

    def user_of_the_provider(self, name, group):
        claims = {"sub": f"id-of-{name}", "email": f"{name}@corp.example", "groups": [group]}
        return ProviderUser(self.directory / f"{name}-by-sso", claims, self.provider, self.servers[0])

    def machine_instead_of(self, lost):
        """Return an empty machine that has the address of a lost one."""
        new = self.servers[self.servers.index(lost)] = Server(self._new_box(lost.address))
        return new

    def host(self, name, **variables):
        """Return the shell of a new machine that has only the cluster's CA."""
        shell = Shell(Path(tempfile.mkdtemp(prefix=name, dir=self.directory)), **variables)
        shutil.copy(self.alice.home / "ca.pem", shell.home)
        return shell

    def status_of(self, method, path, body=None, token=""):
        """Send a request to each node, and return the HTTP status on which they agree."""
        responses = [each.request(method, path, body, token) for each in self.servers]
        assert len({status for status, _ in responses}) == 1, responses
        return responses[0][0]

    def can_read(self, token, secret):
        status = self.status_of("GET", f"secret/data/{secret}", token=token)
        assert status in (200, 403)
        return status == 200

    def readable_by(self, token):
        return {each for each in SECRETS if self.can_read(token, each)}

    def can_log_in(self, person):
        """Try once, because five failures would lock the user out."""
        login = "PUT", f"auth/userpass/login/{person.name}", {"password": person.password}
        status, response = self.servers[-1].request(*login)
        assert status in (200, 403), response
        return status == 200

    def tokens(self):
        """Return all tokens of the cluster, as Alice looks them up."""
        server, token = self.servers[0], self.alice.token
        accessors = server.request("LIST", "auth/token/accessors", token=token)[1]["data"]["keys"]
        found = (server.request("PUT", "auth/token/lookup-accessor", {"accessor": each}, token) for each in accessors)
        return [response["data"] for _, response in found]
