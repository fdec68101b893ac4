"""`agent generate-config`: writes a configuration that passes key/value secrets to a program as environment variables."""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from conclave.cli.command import Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import EXIT_OK, CommandError, ServerError, UsageError

_HEAD: Final = """\
auto_auth {{
  method {{
    type = "token_file"

    config {{
      token_file_path = {token_file}
    }}
  }}
}}

template_config {{
  static_secret_render_interval = "5m"
  exit_on_retry_failure         = true
}}

vault {{
  address = {address}
}}

"""
_VARIABLE: Final = """\
env_template {name} {{
  contents             = {contents}
  error_on_missing_key = true
}}
"""
_EXEC: Final = """
exec {{
  command                   = {command}
  restart_on_secret_changes = "always"
  restart_stop_signal       = "SIGTERM"
}}
"""


@command(
    "agent generate-config [options] [FILE]",
    Flag("type", "The kind of configuration; only env-template exists."),
    Flag("path", "A key/value secret, or all secrets below a directory: secret/app/*. Can be repeated.", Kind.STRINGS),
    Flag("exec", "The program and its arguments.", default="env"),
    arguments=(0, 1),
)
def generate_config(call: Call) -> int:
    """Write a configuration that runs a program with secrets in its environment.

    The field `user` of the secret `db` becomes the variable DB_USER. The file is agent.hcl by default. The program gets
    new values at once if the token may read sys/events/subscribe/* and subscribe to the secrets; otherwise within 5 minutes.

        $ conclave agent generate-config -type=env-template -exec="./app serve" -path=secret/db
    """
    from conclave.client.stored_token import TokenStore

    paths, program = call.flags.strings("path"), call.flags.text("exec")
    if call.flags.text("type") != "env-template":
        raise UsageError('Please specify -type="env-template"; there is no other type')
    try:
        words = shlex.split(program) or ["env"]
    except ValueError as error:
        raise UsageError(f"-exec: {error}") from error
    text = _HEAD.format(
        token_file=_quoted(str(TokenStore(call.environment, call.client.settings).file)),
        address=_quoted(call.client.settings.address),
    )
    seen: dict[str, str] = {}
    with doing("Error reading the secrets"):
        for name, contents in (variable for path in paths for variable in _variables(call, path.strip("/ "))):
            if seen.setdefault(name, contents) != contents:
                call.warn(f"Warning: several fields become the variable {name}. Rename them in the file.")
            text += _VARIABLE.format(name=_quoted(name), contents=_quoted(contents))
    file = call.argument(0) or "agent.hcl"
    try:
        Path(file).write_text(text + _EXEC.format(command=_quoted(words)), encoding="utf-8")
    except OSError as error:
        raise CommandError(f"Error writing {file}: {error.strerror}") from error
    call.out(f'Successfully generated "{file}" configuration file!')
    call.warn("Warning: the file logs in with 'token_file', which is not suitable for production.")
    return EXIT_OK


def _variables(call: Call, path: str) -> Iterator[tuple[str, str]]:
    """Yield the name and template of a variable for each field of the secrets at a path."""
    from conclave.agent.mounts import Mount

    start = path.removesuffix("/*")
    mount = Mount.of(call.client.fetch("GET", f"sys/internal/ui/mounts/{start}"))

    def below(directory: str) -> Iterator[str]:
        for name in sorted(call.client.fetch("LIST", mount.list_path(directory))["data"]["keys"]):
            yield from below(f"{directory}/{name[:-1]}") if name.endswith("/") else [f"{directory}/{name}"]

    for each in [start] if start == path else below(start):
        full = mount.data_path(each)
        data = call.client.fetch("GET", full).get("data") or {}
        fields, root = (data.get("data"), ".Data.data") if mount.is_versioned else (data, ".Data")
        if not fields:
            raise ServerError(f"{full} has no fields")
        for field in sorted(fields):
            name = re.sub(r"\W+", "_", f"{each.rpartition('/')[2]}_{field}", flags=re.ASCII).upper()
            value = f"{root}.{field}" if field.isidentifier() else f"index {root} {_quoted(field)}"
            yield name, "{{ with secret " + _quoted(full) + " }}{{ " + value + " }}{{ end }}"


def _quoted(value: str | list[str]) -> str:
    return json.dumps(value, ensure_ascii=False)
