"""The checks that make a feature wait for the cluster version; `cluster/features.py` has the table."""

from abc import ABC, abstractmethod

from conclave.cluster.features import PROTOCOL, Feature
from conclave.sdk.errors import Unavailable


class FeatureGates(ABC):
    """The part of every context that checks features; `engine.Context` describes it."""

    __slots__ = ()

    @property
    @abstractmethod
    def cluster_version(self) -> int:
        """The lowest protocol version among the members."""

    @property
    def is_upgraded(self) -> bool:
        """Whether every member has this program's protocol."""
        return self.cluster_version >= PROTOCOL

    def supports(self, feature: Feature) -> bool:
        """Tell whether every member has a feature."""
        return self.cluster_version >= feature.version

    def require(self, feature: Feature, subject: str = "") -> None:
        """Raise `Unavailable` unless every member has a feature; `subject` replaces its name in the message."""
        if not self.supports(feature):
            raise Unavailable(f"{subject or feature.subject} can be used once every node of the cluster is upgraded")
