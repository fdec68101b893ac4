"""Template functions whose results come from outside: environment, clock, randomness, network interfaces, plugins.

`OWN` has those of consul-template, and `SPRIG` those of the Go library Sprig, which templates call with the prefix `sprig_`.
A piped value is the last argument. A *plugin* is any program that a template runs for its output.

Times are UTC. A *layout* is a time format in Go's style: the way in which the time 2006-01-02 15:04:05 would be written.
"""

import base64
import os
import random
import re
import string
import subprocess
import time
import uuid
from typing import Any, Final, override

from conclave.agent.templates.functions.tables import Function, Table, bounded, of_text, of_two_strings
from conclave.config import address_templates
from conclave.formats.durations import parse_strict_duration_ns
from conclave.formats.gotemplate.times import NANOSECONDS, formatted
from conclave.formats.gotemplate.values import Receiver, text_of

PLUGIN_SECONDS_MAX: Final = 30
_REFERENCE: Final = re.compile(r"\$(\w+|\{[^}]*\})")  # $NAME or ${NAME}


class Time(Receiver):
    """The result of `sprig_now`. A template can call its `methods`, like those of Go's `time.Time`."""

    def __init__(self, time_ns: int) -> None:
        self.time_ns = time_ns

    def __str__(self) -> str:
        return formatted("2006-01-02 15:04:05.999999999 -0700 MST", self.time_ns)

    @override
    def methods(self) -> Table:
        return {
            "Format": of_text(lambda layout: formatted(layout, self.time_ns)),
            "UTC": lambda: self,
            "Unix": lambda: self.time_ns // NANOSECONDS,
        }


def _nanoseconds(moment: Any) -> int:
    if isinstance(moment, Time):
        return moment.time_ns
    if type(moment) is not int:
        raise ValueError("expected a time, or seconds since 1970")
    return moment * NANOSECONDS


def _date(layout: str, moment: Any) -> str:
    return formatted(layout, _nanoseconds(moment))


def _shifted(duration: str, moment: Any) -> Time:
    try:
        shift_ns = parse_strict_duration_ns(duration)
    except ValueError:
        raise ValueError('expected a duration like "-1h30m"') from None
    return Time(_nanoseconds(moment) + shift_ns)


def _timestamp(layout: str = "2006-01-02T15:04:05Z07:00") -> str:
    return str(int(time.time())) if layout == "unix" else formatted(layout, time.time_ns())


def _variable(name: str) -> str:
    return os.environ.get(name, "")


def _required_variable(name: str) -> str:
    if not _variable(name):
        raise ValueError(f"required environment variable {name} is empty")
    return _variable(name)


def _variable_or_default(default: str, name: str) -> str:
    # A template writes `envOrDefault NAME DEFAULT`; `of_two_strings` passes the last argument first.
    return os.environ.get(name, default)


def _expand_variables(text: str) -> str:
    return _REFERENCE.sub(lambda reference: _variable(reference[1].strip("{}")), text)


def _random_text(alphabet: str) -> Function:
    def call(length: int) -> str:
        # `bounded` returns the length unchanged, and raises if it is negative or too large.
        return "".join(random.SystemRandom().choices(alphabet, k=bounded(length)))

    return call


def _random_bytes(count: int) -> str:
    return base64.b64encode(os.urandom(bounded(count))).decode()


def _address(*words: str) -> str:
    try:
        return address_templates.resolve("{{ " + " ".join(words) + " }}")
    except address_templates.TemplateError as error:
        raise ValueError(str(error)) from error


def _plugin(name: str, *arguments: str) -> str:
    command = [name, *filter(None, map(str.strip, arguments))]
    try:
        done = subprocess.run(  # noqa: S603  (named by the operator's own template)
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=PLUGIN_SECONDS_MAX, check=False
        )
    except OSError as error:
        raise ValueError(f"cannot start it: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise ValueError(f"it did not finish within {PLUGIN_SECONDS_MAX}s") from None
    if done.returncode:
        raise ValueError(f"it exited with code {done.returncode}")
    return text_of(done.stdout).strip()


# The template engine checks and converts arguments by a function's annotations. `of_text` declares a function of one string.
OWN: Final[Table] = {
    "env": _variable,
    "envOrDefault": of_two_strings(_variable_or_default),
    "mustEnv": _required_variable,
    "plugin": _plugin,
    "sockaddr": _address,
    "timestamp": _timestamp,
}
SPRIG: Final[Table] = {
    "date": _date,
    "dateModify": _shifted,
    "env": _variable,
    "expandenv": of_text(_expand_variables),
    "now": lambda: Time(time.time_ns()),
    "randAlpha": _random_text(string.ascii_letters),
    "randAlphaNum": _random_text(string.ascii_letters + string.digits),
    "randBytes": _random_bytes,
    "randNumeric": _random_text(string.digits),
    "unixEpoch": lambda moment: str(_nanoseconds(moment) // NANOSECONDS),
    "uuidv4": lambda: str(uuid.uuid4()),
}
