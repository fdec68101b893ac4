"""`run`: starts a program with secrets in its environment. The work is in `cli/run/`."""

import sys
from typing import Final

from conclave.cli.command import ANY_NUMBER, Call, command
from conclave.cli.flags import Flag, Kind
from conclave.cli.run.program import ENDING_SIGNALS, handling
from conclave.cli.settings import bulk_settings
from conclave.client.errors import UsageError
from conclave.formats.durations import NANOSECONDS
lazy from conclave.cli.run.platforms import native
lazy from conclave.cli.run.selections import selection_of
lazy from conclave.cli.run.sources import Sources
lazy from conclave.cli.run.supervisor import Supervisor
lazy from conclave.cli.run.templates import VariableTemplate
lazy from conclave.cli.run.variables import inherited, merged, original

WATCH_SECONDS: Final = 5.0
WATCH_SECONDS_MIN: Final = 0.1


@command(
    "run [options] -path=PATH... -- PROGRAM [ARGUMENT...]",
    Flag("path", "A secret or other path to read, with its options. Can be repeated; a later one wins.", Kind.STRINGS),
    Flag("template", "NAME=TEXT: build a variable from the others, with a Go template. Can be repeated.", Kind.STRINGS),
    Flag("mount", "Mount path of the engine; each -path is then below it."),
    Flag("allow", "Let a secret set this dangerous variable, such as PATH. Can be repeated.", Kind.STRINGS),
    Flag("pass-token", "Give the program the token and its server, as VAULT_TOKEN and VAULT_ADDR.", Kind.BOOLEAN),
    Flag(
        "mask", "Replace secrets in the program's output with *****, also a password from within a URL.", Kind.BOOLEAN
    ),
    Flag("watch", "Restart the program when a secret changes, or a lease cannot be renewed.", Kind.BOOLEAN),
    Flag("interval", "The time between the reads of -watch; 5s if not set.", Kind.DURATION),
    arguments=(1, ANY_NUMBER),
    passes_arguments=True,
)
def run(call: Call) -> int:
    """Run a program with secrets as environment variables.

    Each key becomes a variable; values other than text become JSON. Leases are renewed, and revoked at the end. The
    program gets the terminal and the signals, and its exit code is returned. Nothing starts if a secret is missing, or if
    it sets a variable that changes which code runs, such as LD_PRELOAD.

        $ conclave run -path=secret/shop/web -- ./shop serve
        $ conclave run -watch -mask -path=secret/shop/web -path=database/creds/shop -- npm start

    A path can have options, joined by "&": prefix, rename, names=upper, version and override=true. `FOLDER/*` reads all
    secrets below a folder. In a URL, -template percent-encodes the values in the credentials and the query. See
    docs/reference/run.md.

        $ conclave run -path='secret/shop/web?version=3&prefix=SHOP_' -path='secret/shared/*?names=upper' -- ./shop
        $ conclave run -path='database/creds/shop?rename=username:PGUSER,password:PGPASSWORD' -- psql
        $ conclave run -path=database/creds/shop -template='URL=postgres://{{.username}}:{{.password}}@db/shop' -- ./shop
    """
    with handling(ENDING_SIGNALS, _exit):  # As PID 1 of a container, it would ignore signals without a handler.
        selections = [selection_of(each, call.flags.text("mount")) for each in call.flags.strings("path")]
        if not (selections and call.argument(0)):
            raise UsageError("Name a secret and a program, as in: conclave run -path=secret/app -- ./app")
        watch_seconds = _watch_seconds(call)
        sources = _sources(call)
        try:
            sources.read_all(selections)
            code = _run_program(call, sources, watch_seconds)
        finally:
            with handling(ENDING_SIGNALS, lambda _: None):  # A second Ctrl+C must not leave an account behind.
                sources.revoke(sources.lease_ids)
    return native.exit_code(code)


def _exit(signal_number: int) -> None:
    sys.exit(128 + signal_number)  # Shells report this code for a process that a signal has ended.


def _sources(call: Call) -> Sources:
    """Return the object that reads the secrets, keeps their leases, and turns them into variables."""
    allowed = ",".join(call.flags.strings("allow")).split(",")  # Each -allow may have several names.
    templates = [VariableTemplate(text, allowed) for text in call.flags.strings("template")]
    bulk_settings(call.client.settings)  # This rejects flags that only fit a single request, such as -wrap-ttl.
    return Sources(call.client, allowed, call.warn, templates)


def _run_program(call: Call, sources: Sources, watch_seconds: float) -> int:
    own_environment = original(call.environment)  # without the variable that Python may have added
    environment = inherited(own_environment, call.client.settings, passes_token=call.flags.boolean("pass-token"))
    masks = call.flags.boolean("mask")
    # With nothing to supervise, the program replaces this process. `become` returns only on a system that cannot do that.
    if not (masks or watch_seconds or sources.lease_ids):
        native.become(call.arguments, merged(sources.variables(sources.readings), environment))

    return Supervisor(call.arguments, environment, sources, watch_seconds, masks=masks).run()


def _watch_seconds(call: Call) -> float:
    """Return the time between the reads of -watch; 0 without -watch."""
    watches = call.flags.boolean("watch")
    seconds = call.flags.integer("interval") / NANOSECONDS
    if call.flags.is_given("interval") and not (watches and seconds >= WATCH_SECONDS_MIN):
        raise UsageError(f"-interval needs -watch, and must be at least {WATCH_SECONDS_MIN}s")
    if not watches:
        return 0
    return seconds or WATCH_SECONDS
