"""Runs the commands of the manual as its reader does: as the administrator of the tutorial, whose root token is revoked.

A root token passes every check, so it would hide a capability that the tutorial's policy lacks.
"""

import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from conclave.client.api import Client
from conclave.client.settings import Settings

DOCS = Path(__file__).resolve().parents[2] / "docs"
_TUTORIAL = (DOCS / "tutorials/setup.md").read_text("utf-8")
[(POLICY_NAME, POLICY)] = re.findall(r"policy write (admin) - <<'END'\n(.*?)^END", _TUTORIAL, re.DOTALL | re.MULTILINE)
[USER] = re.findall(rf"auth/userpass/users/(\w+) token_policies={POLICY_NAME} password=-", _TUTORIAL)
_issued: set[str] = set()


def commands_of(page: str) -> str:
    """Return the shell blocks of a page, such as "guides/auth/tokens.md", as one script."""
    return "".join(re.findall(r"^```sh\n(.*?)^```", (DOCS / page).read_text("utf-8"), re.DOTALL | re.MULTILINE))


def check_output(page: str, printed: str) -> None:
    """Check that the commands of a page have printed the lines that it shows, in their order.

    A `text` block directly after an `sh` block is its output, or a part of it. "…" stands for text that varies.
    """
    blocks = re.findall(
        r"^```sh\n(?:(?!```).*\n)*```\n\n```text\n((?:.*\n)*?)```", (DOCS / page).read_text("utf-8"), re.MULTILINE
    )
    assert blocks, f"{page} shows no output"
    remaining = (" ".join(line.split()) for line in printed.splitlines())
    for shown in (" ".join(line.split()) for line in "".join(blocks).splitlines() if line.strip(" …")):
        pattern = re.compile(".*".join(map(re.escape, shown.split("…"))))
        assert any(map(pattern.fullmatch, remaining)), f"{page} shows {shown!r}, but the output is:\n{printed}"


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
