"""`run`: starts a program with secrets in its environment. The work is in `cli/run/`."""

import sys
from typing import TYPE_CHECKING, Final

from conclave.cli.command import ANY_NUMBER, Call, command
from conclave.cli.flags import Flag, Kind
from conclave.cli.run.program import ENDING_SIGNALS, handling
from conclave.cli.run.variables import inherited, original
from conclave.cli.settings import bulk_settings
from conclave.client.errors import UsageError
from conclave.formats.durations import NANOSECONDS

if TYPE_CHECKING:
    from conclave.cli.run.sources import Sources

WATCH_SECONDS: Final = 5.0
WATCH_SECONDS_MIN: Final = 0.1


@command(
    "run [options] -path=PATH... -- PROGRAM [ARGUMENT...]",
    Flag("path", "A key/value secret, or another path to read. Can be repeated; a later one wins.", Kind.STRINGS),
    Flag("mount", "Mount path of the engine; each -path is then below it."),
    Flag("allow", "Let a secret set this dangerous variable, such as PATH. Can be repeated.", Kind.STRINGS),
    Flag("pass-token", "Give the program the token and its server, as VAULT_TOKEN and VAULT_ADDR.", Kind.BOOLEAN),
    Flag("mask", "Replace the values in the program's output with *****.", Kind.BOOLEAN),
    Flag("watch", "Restart the program when a secret changes, or a lease cannot be renewed.", Kind.BOOLEAN),
    Flag("interval", "The time between the reads of -watch; 5s if not set.", Kind.DURATION),
    arguments=(1, ANY_NUMBER),
    passes_arguments=True,
)
def run(call: Call) -> int:
    """Run a program with secrets as environment variables.

    Each key becomes a variable of the same name; values other than text become JSON. Leases are renewed, and revoked at the
    end. Signals, the terminal and the exit code pass through. Nothing starts if a secret is missing, or has a key that
    changes which code runs, such as LD_PRELOAD.

        $ conclave run -path=secret/shop/web -- ./shop serve
        $ conclave run -watch -mask -path=secret/shop/web -path=database/creds/shop -- npm start
    """
    from conclave.cli.run.platforms import native
    from conclave.cli.run.sources import Sources

    paths, watch_seconds = call.flags.strings("path"), _watch_seconds(call)
    if not (paths and all(path.strip("/ ") for path in paths) and call.argument(0)):
        raise UsageError("Name a secret and a program, as in: conclave run -path=secret/app -- ./app")
    bulk_settings(call.client.settings)
    sources = Sources(call.client, ",".join(call.flags.strings("allow")).split(","), call.warn)
    with handling(ENDING_SIGNALS, lambda _: None):  # A second Ctrl+C must not leave an account behind.
        try:
            with handling(ENDING_SIGNALS, lambda number: sys.exit(128 + number)):
                for path in paths:
                    sources.add(f"{call.flags.text('mount').strip()}/{path.strip()}")
                code = _run_program(call, sources, watch_seconds)
        finally:
            sources.revoke(sources.lease_ids)
    return native.exit_code(code)


def _run_program(call: Call, sources: "Sources", watch_seconds: float) -> int:
    from conclave.cli.run.platforms import native
    from conclave.cli.run.sources import merged

    environment = inherited(
        original(call.environment), call.client.settings, passes_token=call.flags.boolean("pass-token")
    )
    masks = call.flags.boolean("mask")
    if not (masks or watch_seconds or sources.lease_ids):
        native.become(call.arguments, environment | merged(sources.readings))
    from conclave.cli.run.supervisor import Supervisor

    return Supervisor(call.arguments, environment, sources, watch_seconds, masks=masks).run()


def _watch_seconds(call: Call) -> float:
    watches, seconds = call.flags.boolean("watch"), call.flags.integer("interval") / NANOSECONDS
    if call.flags.is_given("interval") and not (watches and seconds >= WATCH_SECONDS_MIN):
        raise UsageError(f"-interval needs -watch, and must be at least {WATCH_SECONDS_MIN}s")
    return (seconds or WATCH_SECONDS) if watches else 0
