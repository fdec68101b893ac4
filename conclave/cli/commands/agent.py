"""`agent` and `proxy`: clients that run next to an application. Their code is in `conclave.agent`."""

from typing import Final

from conclave.cli.command import Call, command
from conclave.cli.flags import Flag, Kind

_FLAGS: Final = (
    Flag("config", "File or directory (.hcl, .json) of the configuration. Can be repeated.", Kind.TEXTS),
    Flag("exit-after-auth", "Exit as soon as all sinks and templates are written.", Kind.BOOLEAN),
    Flag("log-level", "trace, debug, info, warn or error; overrides the configuration.", variable="LOG_LEVEL"),
    Flag("log-format", "standard or json; overrides the configuration.", variable="LOG_FORMAT"),
    Flag("log-file", "Also log to this file, in addition to standard error."),
    Flag("log-rotate-bytes", "Start a new log file at this size."),
    Flag("log-rotate-duration", "Start a new log file after this time."),
    Flag("log-rotate-max-files", "Number of old log files to keep; 0: all, -1: none."),
)


@command("agent [options]", *_FLAGS)
def agent(call: Call) -> int:
    """Log in for an application, and keep its secrets up to date.

    The agent writes secrets to files, or passes them to a program as environment variables. It reads the configuration
    files of Vault Agent, and runs until SIGTERM or SIGINT. SIGHUP reloads certificates and the log level.

        $ conclave agent -config=agent.hcl

    `conclave agent generate-config` writes a first configuration.
    """
    from conclave.agent.process import run

    return run("agent", call)


@command("proxy [options]", *_FLAGS)
def proxy(call: Call) -> int:
    """Forward an application's requests, with a token and a cache.

    The proxy is an agent without templates. It reads the configuration files of Vault Proxy.

        $ conclave proxy -config=proxy.hcl
    """
    from conclave.agent.process import run

    return run("proxy", call)
