"""`monitor`: follows the log of a node."""

from conclave.cli.command import Call, command, doing
from conclave.cli.flags import Flag
from conclave.client.errors import EXIT_OK

LOG_FORMAT = Flag("log-format", "standard or json.", default="standard")


@command(
    "monitor [options]",
    Flag("log-level", "trace, debug, info, warn or error; the server's own level does not change.", default="info"),
    LOG_FORMAT,
)
def monitor(call: Call) -> int:
    """Print new log messages of a node until interrupted.

    $ conclave monitor -log-level=debug
    """
    wanted = {"log_level": call.flags.text("log-level").lower(), "log_format": call.flags.text("log-format").lower()}
    with doing("Error starting monitor"):
        feed = call.client.replaced(timeout_seconds=None).feed("sys/monitor", wanted)
    try:
        for piece in feed.until_closed():
            call.out(piece.decode(errors="replace"), end="")
            call.stdout.flush()
    except KeyboardInterrupt:
        feed.close()
    return EXIT_OK
