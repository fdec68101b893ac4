"""`agent generate-config`: writes a configuration that passes key/value secrets to a program as environment variables."""

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from conclave.cli.command import Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.settings import bulk_settings
from conclave.client.errors import EXIT_OK, CommandError, ServerError, UsageError
from conclave.client.settings import Settings
from conclave.client.stored_token import TokenStore
lazy from conclave.agent.mounts import Mount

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
{vault}}}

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
    `conclave run` needs no file, and keeps the names of the fields.

        $ conclave agent generate-config -type=env-template -exec="./app serve" -path=secret/db
    """
    paths = call.flags.strings("path")
    program = call.flags.text("exec")
    if call.flags.text("type") != "env-template":
        raise UsageError('Please specify -type="env-template"; there is no other type')
    try:
        words = shlex.split(program) or ["env"]
    except ValueError as error:
        raise UsageError(f"-exec: {error}") from error
    file = call.argument(0) or "agent.hcl"
    settings = bulk_settings(call.client.settings)  # It rejects the flags that only make sense for a single request.
    text = _HEAD.format(token_file=_quoted(str(_token_file(call, file))), vault=_vault_block(settings))
    if settings.headers or settings.ca_cert_text:
        call.warn("Warning: the file cannot hold headers or VAULT_CACERT_BYTES. Give them to the agent, too.")
    first_contents: dict[str, str] = {}  # by the variable's name
    with doing("Error reading the secrets"):
        for path in paths:
            for name, contents in _variables(call, path.strip("/ ")):
                if first_contents.setdefault(name, contents) != contents:
                    call.warn(f"Warning: several fields become the variable {name}. Rename them in the file.")
                text += _VARIABLE.format(name=_quoted(name), contents=_quoted(contents))
    try:
        Path(file).write_text(text + _EXEC.format(command=_quoted(words)), encoding="utf-8")
    except OSError as error:
        raise CommandError(f"Error writing {file}: {error.strerror}") from error
    call.out(f'Successfully generated "{file}" configuration file!')
    call.warn("Warning: the file logs in with 'token_file', which is not suitable for production.")
    return EXIT_OK


def _token_file(call: Call, config_file: str) -> Path:
    """Return where the agent will look for its token, and warn unless this command's token is there."""
    store = TokenStore(call.environment, call.client.settings)
    # `store.file` is None if a token helper keeps the token. The agent then gets a file beside its configuration.
    file = (store.file or Path(f"{config_file}.token")).absolute()
    stored = store.read() if store.file else ""
    if not stored or stored != call.client.settings.token:
        problem = "That file has another token than this command" if stored else "It waits until that file has one"
        remedy = "Store yours with `conclave login`" if store.file else "Put the output of `conclave print token` there"
        call.warn(
            f"Warning: the agent reads its token from {file}, not from VAULT_TOKEN or a token helper. {problem}. "
            f"{remedy}, or use `conclave run`."
        )
    return file


def _vault_block(settings: Settings) -> str:
    """Return the lines with which the agent reaches the same server and namespace, from any directory."""
    files = {name: getattr(settings, name) for name in ("ca_cert", "ca_path", "client_cert", "client_key")}
    keys: dict[str, object] = {
        "address": settings.address,
        "namespace": settings.namespace.rstrip("/"),
        **{name: str(Path(file).expanduser().absolute()) for name, file in files.items() if file},
        "tls_server_name": settings.tls_server_name,
        "tls_skip_verify": not settings.is_tls_checked,
    }
    return "".join(f"  {name} = {_quoted(value)}\n" for name, value in keys.items() if value)


def _variables(call: Call, path: str) -> Iterator[tuple[str, str]]:
    """Yield the name and template of a variable for each field of the secrets at a path."""
    start = path.removesuffix("/*")
    mount = Mount.of(call.client.fetch("GET", f"sys/internal/ui/mounts/{start}"), start)

    def secrets_below(directory: str) -> Iterator[str]:
        for name in sorted(call.client.fetch("LIST", mount.list_path(directory))["data"]["keys"]):
            if name.endswith("/"):
                yield from secrets_below(f"{directory}/{name[:-1]}")
            else:
                yield f"{directory}/{name}"

    secret_paths = secrets_below(start) if path.endswith("/*") else [start]
    for secret_path in secret_paths:
        full = mount.data_path(secret_path)
        data = call.client.fetch("GET", full).get("data") or {}
        fields = data.get("data") if mount.is_versioned else data
        root = ".Data.data" if mount.is_versioned else ".Data"  # the same place, as a template names it
        if not fields:
            raise ServerError(f"{full} has no fields")
        _, _, secret_name = secret_path.rpartition("/")
        for field in sorted(fields):
            name = re.sub(r"\W+", "_", f"{secret_name}_{field}", flags=re.ASCII).upper()
            value = f"{root}.{field}" if field.isidentifier() else f"index {root} {_quoted(field)}"
            yield name, "{{ with secret " + _quoted(full) + " }}{{ " + value + " }}{{ end }}"


def _quoted(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)
