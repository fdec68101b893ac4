"""The checks that make a feature wait for the cluster version; `cluster/features.py` has the table."""

from abc import ABC, abstractmethod

from conclave.cluster.features import ONCE_UPGRADED, PROTOCOL, Feature
from conclave.sdk.errors import Unavailable


class FeatureGates(ABC):
    """The part of every context that checks features; `engine.Context` describes it."""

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
