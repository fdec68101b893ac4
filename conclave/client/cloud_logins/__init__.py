"""Logins with the identity that a cloud gives a machine, for `conclave login` and the agent's `auto_auth`.

A cloud is one module with a `CloudLogin`, named in `CLOUDS` and `login`. The module is imported when its method is used, and
imports the cloud's library only in `body`, so that other commands start without either.
"""

import math
from abc import abstractmethod
from collections.abc import Collection, Mapping
from importlib import import_module
from typing import Any, ClassVar, Final, Self

from msgspec import Struct

from conclave.client.errors import ServerError, UsageError
from conclave.extras import install_advice

CLOUDS: Final[dict[str, str]] = {
    "aws": "conclave.client.cloud_logins.aws:AwsLogin",
    "azure": "conclave.client.cloud_logins.azure:AzureLogin",
    "gcp": "conclave.client.cloud_logins.gcp:GcpLogin",
}
"""The `CloudLogin` of each method, as "module:class"."""


class NoIdentity(ServerError):
    """The cloud gave no proof of identity. The message says why, without a secret."""


class CloudLogin(Struct, frozen=True):
    """The settings of a login. The fields are the keys of the agent's `config` block; a duration's name ends in `_seconds`.

    Attributes:
        extra: the extra that installs the cloud's library.
    """

    extra: ClassVar[str]

    @classmethod
    @abstractmethod
    def from_pairs(cls, pairs: Mapping[str, str]) -> Self:
        """Return the settings for the K=V pairs of `conclave login`, without `mount`.

        Raises:
            UsageError: a pair is unknown, missing or invalid.
        """

    @classmethod
    def warnings(cls, pairs: Mapping[str, str]) -> list[str]:
        """Return a warning for each valid pair that has no effect."""
        del pairs
        return []

    @abstractmethod
    def body(self, environment: Mapping[str, str]) -> dict[str, Any]:
        """Get a new proof of identity, and return the body of the login. Nothing is kept for the next call.

        This blocks, so each request to the cloud needs a timeout.

        Raises:
            NoIdentity: there are no credentials, or the cloud did not respond with a proof.
        """

    def fault(self) -> str:
        """Describe a contradiction between the settings; "" if there is none."""
        return ""

    def poll_seconds(self) -> float:
        """Return how often an agent with `enable_reauth_on_new_credentials` calls `credential_id`; by default never."""
        return math.inf

    def credential_id(self, environment: Mapping[str, str]) -> str:
        """Return a value that changes with the machine's credentials; errors as for `body`."""
        del environment
        return ""


def login_type(method: str) -> type[CloudLogin]:
    """Import the login of a method in `CLOUDS`."""
    module, _, name = CLOUDS[method].partition(":")
    kind: type[CloudLogin] = getattr(import_module(module), name)
    return kind


def login_body(login: CloudLogin, environment: Mapping[str, str]) -> dict[str, Any]:
    """Return the body of a login, with a new proof of identity.

    Raises:
        UsageError: the settings contradict each other, or the cloud's library is not installed.
        NoIdentity: there are no credentials, or the cloud did not respond with a proof.
    """
    if fault := login.fault():
        raise UsageError(fault)
    try:
        return login.body(environment)
    except ImportError as error:
        raise UsageError(f"the library {error.name!r} is not installed; {install_advice(login.extra)}") from error


def check_keys(pairs: Mapping[str, str], known: Collection[str]) -> None:
    """Check the keys of K=V pairs, so that a misspelt one does not select other credentials.

    Raises:
        UsageError: a key is unknown.
    """
    if unknown := sorted(pairs.keys() - known):
        raise UsageError(f"unknown option {unknown[0]!r}; this method takes {', '.join(sorted({*known, 'mount'}))}")
