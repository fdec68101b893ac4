"""The parts of the server's process that routes of `sys/` need, such as its log and its configuration.

`system` cannot import `server`, which is a higher layer. So the node has one `Provided`, whose fields the server fills in.
The defaults are for a core without a server, as in tests and the simulator.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from msgspec import Struct

from conclave.sdk.errors import InvalidRequest

Watch = Callable[[str, str, Callable[[str], object]], Callable[[], None]]
"""Starts to follow the server's log, and returns a function that stops it.

The arguments are a log level, a log format, and a callback that gets each line. The callback runs in the logging thread.
"""


class Diagnostics(Struct, frozen=True):
    """Which of the paths of `system/routes/inspection.py` this server has."""

    introspection: bool = False
    raw_storage: bool = False


def no_log(_level: str, _form: str, _take: Callable[[str], object]) -> Callable[[], None]:
    """Reject: a core without a server has no log."""
    raise InvalidRequest("this server has no log")


async def no_configuration(_subsystem: str) -> None:
    """Reject a reload: a core without a server has no configuration."""
    raise InvalidRequest("this server has no configuration to reload")


class Provided(Struct):
    """The server's part in `sys/`. A reload of its configuration changes the fields.

    Attributes:
        sanitized_config: this node's configuration without its secrets, for config/state/sanitized.
        watch_log: for sys/monitor.
        reload_configuration: reloads the named subsystem from the configuration files.
        listener_cas: returns the cluster's CAs in PEM, from the files of a *managed* listener, whose certificate the
            cluster issues itself. It returns "" without such a listener.
    """

    sanitized_config: Mapping[str, Any] = {}
    diagnostics: Diagnostics = Diagnostics()
    watch_log: Watch = no_log
    reload_configuration: Callable[[str], Awaitable[None]] = no_configuration
    listener_cas: Callable[[], str] = str  # `str()` returns "".
