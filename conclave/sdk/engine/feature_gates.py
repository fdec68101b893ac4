"""The checks that make a new feature wait until an upgrade is finished.

During a rolling upgrade, a node with the older program would misread the data of a new feature. So each program has a
protocol version, `PROTOCOL`, and each `Feature` names the first protocol that has it (`cluster/features.py`). When an upgrade
is finished, the leader records its protocol as the *cluster version*. A feature waits until the cluster version has reached
the feature's protocol.
"""

from abc import ABC, abstractmethod

from conclave.cluster.features import ONCE_UPGRADED, PROTOCOL, Feature
from conclave.sdk.errors import Unavailable


class FeatureGates(ABC):
    """Implements these checks for the contexts that handlers get as `ctx`. Engines see them as part of `Context`."""

    __slots__ = ()

    @property
    @abstractmethod
    def cluster_version(self) -> int:
        """The protocol version of the last finished upgrade."""

    @property
    def is_upgraded(self) -> bool:
        """Whether every member has this program's protocol, and no older one can come back."""
        return self.cluster_version >= PROTOCOL

    def supports(self, feature: Feature) -> bool:
        """Tell whether every member has a feature."""
        return self.cluster_version >= feature.version

    def require(self, feature: Feature, subject: str = "") -> None:
        """Raise `Unavailable` unless every member has a feature; `subject` replaces its name in the message."""
        if not self.supports(feature):
            raise Unavailable(f"{subject or feature.subject} can be used {ONCE_UPGRADED}")
