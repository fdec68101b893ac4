"""`agent` and `proxy`: clients that run next to an application. Their code is in `conclave.agent`."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from conclave.cli.command import Call, command
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import CommandError, UsageError
lazy from conclave.agent.assembly import run
lazy from conclave.agent.options import Options
lazy from conclave.cli.settings import server_settings, warn_of_conflicts

CONFIG_FLAG: Final = Flag(
    "config", "File or directory (.hcl, .json) of the configuration. Can be repeated.", Kind.STRINGS
)
LOG_FLAGS: Final = (
    Flag("log-level", "trace, debug, info, warn or error; overrides the configuration.", variable="LOG_LEVEL"),
    Flag("log-format", "standard or json; overrides the configuration.", variable="LOG_FORMAT"),
    Flag("log-file", "Also log to this file, in addition to standard error."),
    Flag("log-rotate-bytes", "Start a new log file at this size."),
    Flag("log-rotate-duration", "Start a new log file after this time."),
    Flag("log-rotate-max-files", "Number of old log files to keep; 0: all, -1: none."),
)
_FLAGS: Final = (
    CONFIG_FLAG,
    Flag("exit-after-auth", "Exit as soon as all sinks and templates are written.", Kind.BOOLEAN),
    *LOG_FLAGS,
)


@command("agent [options]", *_FLAGS)
def agent(call: Call) -> int:
    """Log in for an application, and keep its secrets up to date.

    The agent writes secrets to files, or passes them to a program as environment variables. It reads the configuration
    files of Vault Agent, and runs until SIGTERM or SIGINT. SIGHUP reloads certificates and the log level.

        $ conclave agent -config=agent.hcl

    `conclave agent generate-config` writes a first configuration.
    """
    return _run("agent", call)


@command("proxy [options]", *_FLAGS)
def proxy(call: Call) -> int:
    """Forward an application's requests, with a token and a cache.

    The proxy is an agent without templates. It reads the configuration files of Vault Proxy.

        $ conclave proxy -config=proxy.hcl
    """
    return _run("proxy", call)


def _run(name: str, call: Call) -> int:
    overrides: dict[str, object] = {}
    if call.flags.is_given("exit-after-auth"):
        overrides["exit_after_auth"] = call.flags.boolean("exit-after-auth")
    return run_process(name, call, run, overrides)


def run_process(name: str, call: Call, run: Callable[[Options], int], overrides: dict[str, object]) -> int:
    """Run the agent, the proxy or a Kubernetes plugin, for a command that has `CONFIG_FLAG` and `LOG_FLAGS`.

    Args:
        run: the main function of that process; it returns the exit code.
        overrides: values that replace top-level keys of the configuration files. The log flags are added to them.
    """
    flags = call.flags
    paths = [Path(path) for path in flags.strings("config") if path]
    if not paths:
        raise UsageError("Must specify at least one config path using -config")
    overrides = dict(overrides)
    for flag in LOG_FLAGS:
        if value := flags.text(flag.name):
            overrides[flag.name.replace("-", "_")] = value
    # Only a server that -server names counts here. The user's default server would override the configuration files.
    client = server_settings(flags, call.environment, flags.text("server"))
    warn_of_conflicts(flags, call.environment, client, call.warn)
    if client.show or client.wrap_ttl:
        raise CommandError("Error: -output-curl-string, -output-policy and -wrap-ttl do not apply to this command")
    # An empty address, and None for `is_tls_checked`, leave these settings to the configuration files.
    # Without a named server, `client.address` is of no use: it prefers VAULT_AGENT_ADDR, which names this agent itself.
    address = client.address if client.server else flags.text("address").strip()
    is_tls_checked = client.is_tls_checked if client.server or flags.is_given("tls-skip-verify") else None
    try:
        return run(Options(name, paths, overrides, client, address, is_tls_checked, call.environment))
    except CommandError as error:
        raise CommandError(f"Error: {error}") from error
