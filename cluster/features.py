"""The cluster version, and the features that wait for it. Pure.

Each program has a protocol version. When an upgrade is finished, the leader records it as the cluster version. A feature
whose data or messages an older program would misread is a `Feature`, with the first protocol that has it. It waits until the
cluster version reaches that. So a rolling upgrade delays the new features only. Source: etcd's cluster version and its
capabilities.
"""

from enum import Enum, unique
from typing import Final

PROTOCOL: Final = 10
"""This program's protocol version. The last release, 0.6.0, has 9."""
PROTOCOL_MIN: Final = 9
"""The lowest cluster version: this program writes nothing in an older form, and talks to no older program.

A node still opens data with a lower cluster version. It raises that version to this one at once, so that the older program
cannot open the data again.
"""
OLDEST_RELEASE: Final = "0.6.0"
"""The first release with `PROTOCOL_MIN`."""
TOO_OLD: Final = (
    f"ignoring a node with a release before {OLDEST_RELEASE}; stop all nodes, and start them with this version"
)
ONCE_UPGRADED: Final = "once every node of the cluster is upgraded, and `conclave operator upgrade finish` has run"
"""The end of a message about a feature that waits."""


@unique
class Feature(Enum):
    """A feature that the last release lacks, with the cluster version that it needs and its name in messages.

    A row is deleted, with its uses, when `PROTOCOL_MIN` reaches it.
    """

    GRANTS = 10, "new grants"

    def __init__(self, version: int, subject: str) -> None:
        assert PROTOCOL_MIN < version <= PROTOCOL, "a feature needs a protocol that exists, and that a member may lack"
        self.version = version
        self.subject = subject
