"""A Terraform working directory for one configuration and one server."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.support.harness import environment
from tests.support.programs import program

PROVIDER = """
provider "vault" {
  address = var.address
  token   = var.token
}
"""
MASKS = {
    "<pem>": re.compile(r"(-----BEGIN [A-Z ]+-----[^-]+-----END [A-Z ]+-----\n?)+"),
    "<uuid>": re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
    "<accessor>": re.compile(r"\b[a-z_-]+_[0-9a-f]{8}\b"),
    "<time>": re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]+(Z| \+0000 UTC)"),
    "<serial>": re.compile(r"([0-9a-f]{2}[:-]){15,}[0-9a-f]{2}"),
}
GENERATED = re.compile(
    r"\.(accessor|client_token|client_id|client_secret|secret_id|role_id|lease_id|lease_started|expiration|public_key"
    r"|private_key|ciphertext|password|username|last_password|ttl_left|keys\.\d+\..*|running_plugin_version)$"
)
"""Attributes whose values the server generates. Only their presence is compared."""


class Workspace:
    """One configuration, with its state.

    Args:
        directory: an empty directory.
        case: the configuration.
        variables: its inputs beside `changed`; `address` and `token` name the server.
    """

    def __init__(self, directory: Path, case: Path, variables: Mapping[str, str]) -> None:
        self._directory = directory
        self._variables = dict(variables)
        shutil.copy(case, directory)
        declared = "".join(f'variable "{name}" {{}}\n' for name in variables)
        (directory / "inputs.tf").write_text(f'{declared}variable "changed" {{ type = bool }}\n{PROVIDER}')
        mirror = program("terraform").parents[1] / "plugins"
        (directory / "rc").write_text(f'provider_installation {{\n  filesystem_mirror {{ path = "{mirror}" }}\n}}\n')
        self._environment = environment(
            directory,
            TF_CLI_CONFIG_FILE=str(directory / "rc"),
            CHECKPOINT_DISABLE="1",
            AWS_EC2_METADATA_DISABLED="true",
        )
        self._run("init")

    def apply(self, *, changed: bool) -> dict[str, Any]:
        """Apply the first or the changed values. Return the refreshed state, and the changes that a plan still has."""
        (self._directory / "terraform.tfvars.json").write_text(json.dumps(self._variables | {"changed": changed}))
        self._run("apply", "-auto-approve")
        self._run("plan", "-out=plan")
        plan = json.loads(self._run("show", "-json", "plan"))
        found: dict[str, Any] = {}
        for resource in plan["prior_state"]["values"]["root_module"]["resources"]:
            found |= dict(self._attributes(resource["address"], resource["values"]))
        for resource in plan["resource_changes"]:
            change = resource["change"]
            if change["actions"] != ["no-op"]:
                before, after = change["before"] or {}, change["after"] or {}
                found[f"{resource['address']}: planned"] = [name for name in after if after[name] != before.get(name)]
        return found

    def require_empty_plan(self) -> None:
        self._run("plan", "-detailed-exitcode")

    def destroy(self) -> None:
        self._run("destroy", "-auto-approve")

    def _attributes(self, name: str, value: Any) -> Iterator[tuple[str, Any]]:
        """Yield the attributes that have a value, by dotted name, with masks over what differs in each run."""
        if isinstance(value, dict | list):
            for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                yield from self._attributes(f"{name}.{key}", item)
        elif value and GENERATED.search(name):
            yield name, "<generated>"
        elif isinstance(value, str) and value:
            text = value.replace(self._variables["address"], "<server>")
            for mask, pattern in MASKS.items():
                text = pattern.sub(mask, text)
            yield name, text
        elif value:
            yield name, value

    def _run(self, command: str, *arguments: str) -> str:
        done = subprocess.run(
            ["terraform", command, "-no-color", *arguments],
            cwd=self._directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout
