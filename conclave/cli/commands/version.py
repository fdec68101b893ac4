"""`conclave version`."""

from conclave import __version__, revision
from conclave.cli.command import Call, command
from conclave.client.errors import EXIT_OK


@command("version", is_http=False)
def version(call: Call) -> int:
    """Print the version of this program, and its commit."""
    found = revision.find()
    commit = "" if found is None else f" ({found.commit}), committed {found.date}"
    call.out(f"Conclave v{__version__}{commit}")
    return EXIT_OK
