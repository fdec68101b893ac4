"""The filters of templates: the API's values as people read them."""

import datetime as dt
import re
import shlex
import time
from collections.abc import Mapping
from typing import Any, Final

import msgspec
from markupsafe import Markup

from conclave.client.changes import by_change
from conclave.formats.durations import format_short, parse_seconds
from conclave.sdk.errors import RequestError
from conclave.sdk.names import display_name
from conclave.ui.client import encode_json

SLACK_SECONDS_MAX: Final = 600
"""The most that `moment` adds to a distance before it rounds down.

When a page shows a time that was just set to "1h" or "10d" from now, a little less is left. It should not read as 59
minutes or 9 days.
"""
_UNITS: Final = (("day", 86_400), ("hour", 3600), ("minute", 60), ("second", 1))
# For `label`: the words with a fixed case, and in `_WORDS` also the abbreviations that it spells out.
_SPELLINGS: Final = """ACL ACME AIA API ARN ARNs AWS Azure CA CAS CIDR CIDRs CN Consul CORS CRL CRLs CSR DER DN DNS DR DRBG
EAB EC2 GCE GCP GitHub HMAC HTTP IAM ID IDs IP JKS JSON JWKS JWT KMS Kubernetes LDAP LDIF MFA NAS OCSP OID OIDC OIDs Okta
OTP OU PEM PGP PKCS7 PKCS12 PKI PSS QR RSA S3 sAMAccountName SAN SANs SKID SQL SSH STS TLS TOTP TTL UI URI URIs URL URLs
UUID VM VMSS"""
_WORDS: Final = {word.lower(): word for word in _SPELLINGS.split()} | {
    "addr": "address",
    "binddn": "bind DN",
    "bindpass": "bind password",
    "db": "database",
    "discoverdn": "discover DN",
    "groupattr": "group attribute",
    "groupdn": "group DN",
    "groupfilter": "group filter",
    "num": "number of",
    "servername": "server name",
    "starttls": "StartTLS",
    "upndomain": "UPN domain",
    "userattr": "user attribute",
    "userdn": "user DN",
    "userfilter": "user filter",
}
_REWORDINGS: Final = (
    (
        r'(?:time: )?(?:invalid duration|missing unit in duration|unknown unit "[^"]*" in duration) ("[^"]*")',
        r"\1 is not a duration; write one such as 30m, 12h or 90d",
    ),
    (r"unable to parse (default|max) TTL of .*?: ", r"\1 lease TTL: "),
    (r"cannot provide negative value '[^']*'", "the value cannot be negative"),
    (r"'' cannot parse value as 'int': strconv.ParseInt: invalid syntax", "the value must be a whole number"),
    (r"'' cannot parse value as '\w+': (?:strconv.ParseInt: )?value out of range", "the number is too large"),
    (r"'' cannot parse value as 'bool': strconv.ParseBool: invalid syntax", "the value must be true or false"),
    (r"could not convert string to float: '[^']*'", "the value must be a number"),
    (r"'' expected type 'map\[[^']*', got unconvertible type '[^']*'", "the value must be names with values"),
    (r"'' expected type '[^']*', got unconvertible type '[^']*'", "the value has the wrong type"),
    (r"Expected `(?:int|float)` >= ", "the value must be at least "),
    (r"Expected `(?:int|float)` <= ", "the value must be at most "),
    (r"Expected `str` of length <= (\d+)", r"the text must have at most \1 characters"),
    (r"Expected `str` of length >= (\d+)", r"the text must have at least \1 characters"),
    (r"Invalid enum value (.+)", r"\1 is not one of the choices"),
    (
        r"system max lease TTL of (\d+) would be less than backend default lease TTL of (\d+)",
        r"the default lease TTL of \2 is longer than the server's max lease TTL of \1",
    ),
    (
        r"backend max lease TTL of (\d+) would be less than backend default lease TTL of (\d+)",
        r"the default lease TTL of \2 is longer than the max lease TTL of \1",
    ),
    (r"given default lease TTL greater than system ", "the default lease TTL is longer than the server's "),
    (r"given default lease TTL greater than given ", "the default lease TTL is longer than the "),
)
"""Patterns in the API's messages, with plainer words for pages. The API keeps Vault's words, because clients match them."""
# The start of Vault's list of errors: "2 errors occurred:", and the "* " of its first item.
_ERROR_LIST: Final = re.compile(r"\A\d+ errors? occurred:\s*\* ")
_CONVERSION: Final = re.compile(r'error converting input for field "(\w+)"')
_GO_DURATION: Final = re.compile(r"(?:\d{1,6}h)?\d{1,2}m\d{1,2}s")
_LIFETIME: Final = re.compile(rf"(?<=TTL of )\d{{1,10}}(?![\w.])|(?<![\w./-]){_GO_DURATION.pattern}(?![\w/-])")
"""A duration in a message: the seconds in "TTL of 3600", or Go's form "1h0m0s" unless it is part of a path or name."""


def label(name: str) -> str:
    """Return the label of a field or a path segment: "Token max TTL" for "token_max_ttl"."""
    text = " ".join(_WORDS.get(word, word) for word in re.split(r"[-_/ ]+", name.strip("/")))
    return text[:1].upper() + text[1:]


def known_as(record: Mapping[str, Any]) -> str:
    """Return the name by which people know an entity or a group, from a read or a list."""
    return record.get("display_name") or display_name(record["name"], record.get("aliases") or ())


def duration(seconds: float, units_max: int = 2) -> str:
    """Return a duration in its largest units: "2 days 3 hours"."""
    parts: list[str] = []
    rest = int(abs(seconds))
    for unit, size in _UNITS:
        count, rest = divmod(rest, size)
        if count == 1:
            parts.append(f"1 {unit}")
        elif count:
            parts.append(f"{count:,} {unit}s")
        elif parts:
            parts.append("")  # It is not shown, but counts towards `units_max`.
    return " ".join(filter(None, parts[:units_max])) or "0 seconds"


def readable_duration(value: Any) -> Any:
    """Return "90 days" for Go's "2160h0m0s"; any other value stays as it is."""
    if isinstance(value, str) and _GO_DURATION.fullmatch(value):
        return _exact_duration(parse_seconds(value))
    return value


def typed_duration(value: int | str) -> str:
    """Return seconds, or a duration in Go's form, as a person types it: "90d", "36h". Other text stays as it is."""
    if isinstance(value, str) and not _GO_DURATION.fullmatch(value):
        return value
    seconds = parse_seconds(value)
    days, rest = divmod(seconds, 86_400)
    return f"{days}d" if days > 1 and not rest else format_short(seconds)


def _exact_duration(seconds: int) -> str:
    return duration(seconds, units_max=len(_UNITS))


def moment(value: str | float | None) -> Markup:
    """Return a time (RFC 3339, or seconds since 1970) as its distance from now; the exact time is its tooltip."""
    try:
        if isinstance(value, str):
            when = dt.datetime.fromisoformat(value)
        else:
            when = dt.datetime.fromtimestamp(value or 0, dt.UTC)
        ahead_seconds = when.timestamp() - time.time()
    except ValueError, OverflowError:
        return Markup.escape(value or "never")
    if when.year <= 1970:  # An unset time is 0, or the year 1 as in Go.
        return Markup("never")
    slack_seconds = min(abs(ahead_seconds) / 1000 + 1, SLACK_SECONDS_MAX)
    rounded = " ".join(duration(abs(ahead_seconds) + slack_seconds).split()[:2])  # the largest unit: "2 days"
    if -10 < ahead_seconds < 1:
        distance = "just now"
    elif ahead_seconds > 0:
        distance = f"in {rounded}"
    else:
        distance = f"{rounded} ago"
    exact = when.astimezone(dt.UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    return Markup('<time datetime="{0}" title="{0}">{1}</time>').format(exact, distance)


def utc(value: str) -> str:
    """Return a time in RFC 3339 to the second: "2027-03-01 14:30:00 UTC"."""
    return f"{dt.datetime.fromisoformat(value).astimezone(dt.UTC):%Y-%m-%d %H:%M:%S} UTC"


def help_text(description: str) -> Markup:
    """Return a declaration's description, with its `names` as code."""
    parts = description.split("`")  # Every second part was between backticks.
    return Markup().join(
        Markup("<code>{}</code>").format(part) if place % 2 else part for place, part in enumerate(parts)
    )


def pretty_json(value: Any) -> str:
    return msgspec.json.format(encode_json(value), indent=2).decode()


def message(error: RequestError) -> str:
    """Return the text of an error, without the numbered list around Vault's messages."""
    text = "; ".join(_ERROR_LIST.sub("", each).strip().replace("\n\t* ", "; ") for each in error.messages)
    return text.removeprefix("Field validation failed: ")


def _reworded(text: str) -> str:
    """Return a message without the terms of Go and of the decoder."""
    for pattern, replacement in _REWORDINGS:
        text = re.sub(pattern, replacement, text)
    return text


def sentence(text: str) -> str:
    """Return one of the API's messages as a plain sentence; a leading name such as `max_ttl` stays as it is."""
    text = _CONVERSION.sub(lambda found: label(found[1]), _reworded(text))
    text = _LIFETIME.sub(lambda found: _exact_duration(parse_seconds(found[0])), text)
    # Only a plain first word gets a capital. One that goes on with "_", "-", "/" or "=" is a name or a path.
    if first := re.match(r"[a-z]+\b(?![-/=])", text):
        text = label(first[0]) + text[first.end() :]
    return text if not text or text.endswith((".", "?", "!")) else f"{text}."


def breakable(text: str) -> Markup:
    """Let a line break after the slashes within a path, so that it need not break within a name. Tags stay."""
    # The second lookahead skips the slashes within a tag, such as that of "</code>".
    return Markup("/<wbr>").join(map(Markup, re.split(r"/(?=\w)(?![^<]*>)", Markup.escape(text))))


FILTERS: Final[dict[str, Any]] = {
    "breakable": breakable,
    "by_change": by_change,
    "duration": duration,
    "help_text": help_text,
    "known_as": known_as,
    "label": label,
    "message": message,
    "moment": moment,
    "pretty_json": pretty_json,
    "readable_duration": readable_duration,
    "sentence": sentence,
    "shell": shlex.quote,
    "utc": utc,
}
