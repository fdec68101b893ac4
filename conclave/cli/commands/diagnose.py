"""`operator diagnose`: works on this machine, like `server`. The server's code is imported only when this command runs."""

from typing import Final
lazy from pathlib import Path

from conclave.cli.command import FORMAT, Call, command
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_document
from conclave.client.errors import UsageError
from conclave.formats.text import clean_value
lazy from conclave.server.diagnose import checks

EXIT_USAGE: Final = 3
"""The exit codes 1 and 2 report the results of the checks."""


@command(
    "operator diagnose [options]",
    FORMAT,
    Flag("config", "File or directory of the configuration. Can be repeated.", Kind.STRINGS, variable="CONFIG_PATH"),
    Flag("skip", "listener, storage, autounseal, or a check's name from the output. Can be repeated.", Kind.STRINGS),
    Flag("debug", "Also print the effective configuration, without secrets, to standard error.", Kind.BOOLEAN),
    is_http=False,
    usage_exit_code=EXIT_USAGE,
)
def diagnose(call: Call) -> int:
    """Check whether a node can start with a configuration.

    Run it as the server's user, with the server's environment. It does not change the node's data. Exit codes: 0 all is well,
    1 a check failed, 2 there are warnings, 3 wrong usage, 4 the configuration or the storage cannot be opened.

        $ conclave operator diagnose -config=/etc/conclave
        $ conclave operator diagnose -config=/etc/conclave -skip=listener
    """
    paths = [Path(path) for path in call.flags.strings("config") if path]
    names = [clean_value(name) for text in call.flags.strings("skip") for name in text.split(",")]
    is_debugging = call.flags.boolean("debug")
    if not paths:
        raise UsageError("Must specify a configuration file using -config.")
    skipped = []
    for name in names:
        if check := checks.check_named(name):
            skipped.append(check)
        elif name:
            call.warn(f"-skip: there is no check named {name!r}")
    report = checks.diagnose(paths, call.environment, skipped)
    if is_debugging:
        call.warn(checks.effective_configuration(paths, call.environment))
    is_printed = show_document(call, report.document())  # as JSON or YAML
    if not is_printed:
        call.out("\n".join(["Results:", *report.lines()]))
    return checks.exit_code(report)
