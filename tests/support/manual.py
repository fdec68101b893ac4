"""Runs the commands of the manual as its reader does: as the administrator of the tutorial, whose root token is revoked.

A root token passes every check, so it would hide a capability that the tutorial's policy lacks.
"""

import re
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from textwrap import dedent
from typing import Any, NamedTuple

from conclave.client.api import Client
from conclave.client.settings import Settings

DOCS = Path(__file__).resolve().parents[2] / "docs"
_SETUP = (DOCS / "guides/operate/manual-setup.md").read_text("utf-8")
[(POLICY_NAME, POLICY)] = re.findall(r"policy write (admin) - <<'END'\n(.*?)^END", _SETUP, re.DOTALL | re.MULTILINE)
[USER] = re.findall(rf"auth/userpass/users/(\w+) token_policies={POLICY_NAME} password=-", _SETUP)
_BLOCK = re.compile(r"^ *```sh\n(.*?)^ *```$(?:\s*```text\n(.*?)^ *```$)?", re.DOTALL | re.MULTILINE)
_COLOUR = re.compile(r"\x1b\[[\d;]*m")
_issued: set[str] = set()


def commands_of(page: str) -> str:
    """Return the shell blocks of a page, such as "guides/auth/tokens.md", as one script."""
    return "".join(re.findall(r"^```sh\n(.*?)^```", (DOCS / page).read_text("utf-8"), re.DOTALL | re.MULTILINE))


class Block(NamedTuple):
    """An `sh` block, and the `text` block directly after it, which shows its output or some of its lines."""

    commands: str
    output: str

    def check(self, printed: str) -> None:
        """Check that the lines of `output` were printed, in their order. "…" stands for text that varies."""
        remaining = (" ".join(line.split()) for line in _COLOUR.sub("", printed).splitlines())
        for shown in (" ".join(line.split()) for line in self.output.splitlines() if line.strip(" …")):
            pattern = re.compile(".*".join(map(re.escape, shown.split("…"))))
            assert any(map(pattern.fullmatch, remaining)), f"the page shows {shown!r}, but the output is:\n{printed}"


def blocks_of(page: str) -> list[Block]:
    """Return the shell blocks of a page, also those in the items of a list."""
    found = _BLOCK.findall((DOCS / page).read_text("utf-8"))
    return [Block(dedent(commands), dedent(output)) for commands, output in found]


def check_output(page: str, printed: str | Sequence[str]) -> None:
    """Check that the commands of a page have printed the lines that it shows.

    Args:
        printed: the output of the whole page, or that of each block. Only the latter finds a line under the wrong block.
    """
    blocks = blocks_of(page)
    whole = Block("".join(each.commands for each in blocks), "".join(each.output for each in blocks))
    assert whole.output.strip(" …\n"), f"{page} shows no output"
    for block, output in [(whole, printed)] if isinstance(printed, str) else zip(blocks, printed, strict=True):
        block.check(output)


def administrator(address: str, root_token: str = "root", ca_cert: str = "") -> str:
    """Set up the tutorial's policy and user on a server, and return the token of a new login."""
    client, password = Client(Settings(address, root_token, ca_cert=ca_cert)), {"password": "of-the-administrator"}
    client.write(f"sys/policies/acl/{POLICY_NAME}", {"policy": POLICY})
    methods: Any = client.read("sys/auth")
    if "userpass/" not in methods.data:
        client.write("sys/auth/userpass", {"type": "userpass"})
    client.write(f"auth/userpass/users/{USER}", password | {"token_policies": POLICY_NAME})
    login: Any = client.write(f"auth/userpass/login/{USER}", password)
    token: str = login.auth["client_token"]
    _issued.add(token)
    return token


def shell_for(script: str, variables: Mapping[str, str]) -> list[str]:
    """Return the command that runs a script until its first failure. Only the administrator may be logged in."""
    assert variables.get("VAULT_TOKEN", "") in {"", *_issued}, "a guide starts with a token from `administrator`"
    return ["bash", "-euo", "pipefail", "-c", script]


def follow(
    script: str, variables: Mapping[str, str], exit_code: int = 0, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run a script in the home directory, and check its exit code. The options are those of `subprocess.run`."""
    options = {"cwd": variables["HOME"], "stdin": subprocess.DEVNULL, **options}
    command = shell_for(script, variables)
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False, **options)
    assert done.returncode == exit_code, done.stdout + done.stderr
    return done


def follow_blocks(scripts: Iterable[str], variables: Mapping[str, str], **options: Any) -> list[str]:
    """Run scripts in one shell as `follow` does, and return the output of each, together with its errors."""
    return follow("exec 2>&1\n" + "\nprintf '\\0'\n".join(scripts), variables, **options).stdout.split("\0")
