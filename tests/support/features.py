"""A feature of the next release, for tests of the gates."""

from conclave.cluster.features import PROTOCOL, Feature


class Planned(Feature):
    NEW = PROTOCOL, "the new feature"
