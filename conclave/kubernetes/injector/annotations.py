"""A pod's annotations as typed values.

A pod configures its injected agent with annotations, such as `vault.hashicorp.com/agent-limits-cpu`. The pod's own value
wins, then the injector's setting (`defaults`), then `DEFAULTS`. Reading a value marks its name as used, so that `unused` can
report the annotations that had no effect.
"""

import re
from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

import conclave
from conclave.formats.durations import parse_seconds
from conclave.formats.text import clean_value

type Json = dict[str, Any]

PREFIX: Final = "vault.hashicorp.com/"
OPENBAO_PREFIX: Final = "openbao.org/"
"""If a pod has an annotation with both prefixes, this one wins, as in OpenBao's injector."""
ANNOTATIONS_MAX: Final = 1000
NUMBER_MAX: Final = 2**31 - 1
"""The largest user id in Kubernetes."""
DEFAULTS: Final = {
    "agent-cache-listener-port": "8200",
    "agent-cache-use-auto-auth-token": "true",
    "agent-image": f"conclave:{conclave.__version__}",
    "agent-inject-default-template": "map",
    "agent-limits-cpu": "500m",
    "agent-limits-mem": "128Mi",
    "agent-pre-populate": "true",
    "agent-requests-cpu": "250m",
    "agent-requests-mem": "64Mi",
    "agent-revoke-grace": "5",
    "agent-run-as-group": "1000",
    "agent-run-as-user": "100",
    "agent-set-security-context": "true",
    "auth-path": "auth/kubernetes",
    "auth-type": "kubernetes",
    "log-format": "standard",
    "log-level": "info",
    "secret-volume-path": "/vault/secrets",
    "template-config-exit-on-retry-failure": "true",
}
_BOOLEANS: Final = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_QUANTITY: Final = re.compile(r"\+?(\d{1,20}(\.\d{0,20})?|\.\d{1,20})([KMGTPE]i|[numkMGTPE]|[eE][+-]?\d{1,2})?")


class WorkloadIdentity(NamedTuple):
    """How to recognize a pod's cloud credentials.

    A cloud's own webhook adds these only to the application's containers. The agent needs them for its login, so the injector
    copies them.
    """

    variables: str  # the prefix of the names of their environment variables
    mounts: str  # a part of the paths of their volume mounts


WORKLOAD_IDENTITIES: Final = {
    "aws": WorkloadIdentity("AWS_", "eks.amazonaws.com"),
    "azure": WorkloadIdentity("AZURE_", "/secrets/azure/"),
}
"""By `auth-type`. Google needs no entry, because its credentials come from the metadata server."""


class InvalidPod(Exception):
    """A pod requests an agent, but cannot get one. The message tells its author why."""


def invalid(name: str, expected: str) -> InvalidPod:
    """Return the error for an annotation. It leaves out the value, which could be a credential."""
    return InvalidPod(f"{PREFIX}{name} must be {expected}")


def filled(values: Json) -> Json:
    """Return the entries that have a value."""
    return {key: value for key, value in values.items() if value}


class Annotations:
    """The annotations of one pod, by their names without a prefix. Each reader raises `InvalidPod` for a bad value."""

    def __init__(self, of_pod: Mapping[str, str], defaults: Mapping[str, str]) -> None:
        self._full_names: dict[str, str] = {}
        for prefix in (PREFIX, OPENBAO_PREFIX):  # The later prefix overrides the earlier one.
            for full_name in of_pod:
                if full_name.startswith(prefix):
                    self._full_names[full_name.removeprefix(prefix)] = full_name
        self._own = {name: of_pod[full_name] for name, full_name in self._full_names.items()}
        if len(self._own) > ANNOTATIONS_MAX:
            raise InvalidPod(f"a pod can have at most {ANNOTATIONS_MAX} annotations that begin with {PREFIX}")
        self._defaults = {**DEFAULTS, **defaults}
        self._used: set[str] = set()

    def unused(self) -> list[str]:
        """Return the full names that were never read: typing errors, or settings of a feature that is off."""
        return sorted(self._full_names[name] for name in self._own.keys() - self._used)

    def prefix_of(self, name: str) -> str:
        """Return the prefix with which the pod has an annotation, or else that of its `agent-inject`."""
        full_name = self._full_names.get(name) or self._full_names.get("agent-inject", "")
        return OPENBAO_PREFIX if full_name.startswith(OPENBAO_PREFIX) else PREFIX

    def respelled(self, message: str) -> str:
        """Return the message with each `PREFIX` replaced by the prefix that the pod uses for that annotation."""
        return re.sub(re.escape(PREFIX) + r"([\w.-]+)", lambda found: self.prefix_of(found[1]) + found[1], message)

    def suffixes(self, start: str) -> list[str]:
        """Return the rest of each name that begins with `start`."""
        return sorted(name.removeprefix(start) for name in self._own if name.startswith(start))

    def exact(self, name: str) -> str:
        """Return a value with its white space, even if it is empty."""
        self._used.add(name)
        return self._own.get(name, self._defaults.get(name, ""))

    def text(self, name: str) -> str:
        """Return a value without surrounding white space; an empty one counts as not given."""
        return clean_value(self.exact(name)) or self._defaults.get(name) or DEFAULTS.get(name, "")

    def words(self, name: str) -> list[str]:
        """Return a list that is separated by commas."""
        return self.text(name).replace(",", " ").split()

    def flag(self, name: str, *, default: bool = False) -> bool:
        """Return a boolean."""
        text = self.text(name).lower()
        if text and text not in _BOOLEANS:
            raise invalid(name, "true or false")
        return _BOOLEANS.get(text, default)

    def choice(self, name: str, choices: Collection[str]) -> str:
        """Return one of some words."""
        text = self.text(name).lower()
        if text not in choices:
            raise invalid(name, f"one of {', '.join(choices)}")
        return text

    def matching(self, name: str, pattern: str, expected: str) -> str:
        """Return a value that is empty or matches a regular expression."""
        text = self.text(name)
        if text and not re.fullmatch(pattern, text, re.ASCII):
            raise invalid(name, expected)
        return text

    def number(self, name: str, maximum: int = NUMBER_MAX) -> int:
        """Return a whole number; 0 if there is none."""
        expected = f"a number from 0 to {maximum}"
        number = int(self.matching(name, r"\d{1,10}", expected) or 0)
        if number > maximum:
            raise invalid(name, expected)
        return number

    def duration(self, name: str) -> str:
        """Return a duration as it is written."""
        text = self.text(name)
        try:
            parse_seconds(text or 0)
        except ValueError:
            raise invalid(name, "a duration such as 30s") from None
        return text

    def quantity(self, name: str) -> str:
        """Return an amount of a resource. An empty value removes the default."""
        text = clean_value(self.exact(name))
        if text and not _QUANTITY.fullmatch(text):
            raise invalid(name, "a quantity such as 250m or 64Mi")
        return text
