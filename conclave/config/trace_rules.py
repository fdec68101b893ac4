"""Completes a `traces` block from OpenTelemetry's variables, and checks it. Pure.

Keys override variables, as in OpenTelemetry's libraries. Messages quote no header and no endpoint: both may hold credentials.

Source: OpenTelemetry's specification, "Environment Variable Specification" and "OpenTelemetry Protocol Exporter".
"""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import unquote, urlsplit

from msgspec import structs

from conclave.config.schema import Traces
from conclave.config.values import WrongValue, number
from conclave.formats.text import clean_value, variable

_PATH: Final = "/v1/traces"
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_PARENT_BASED: Final = "parentbased_"
"""Before the name of a sampler, it lets the sampled flag in a client's `traceparent` header override the ratio."""
_RATIOS: Final = {"always_on": 1.0, "always_off": 0.0, "traceidratio": None}
"""The share of traces that each sampler keeps; None if OTEL_TRACES_SAMPLER_ARG gives it."""
_NUMBERS: Final = {r"OTEL_BSP_\w+": "0*[1-9][0-9]{0,9}", r"OTEL_\w+_(COUNT|LENGTH)_LIMIT": "[0-9]{1,10}"}
"""For a pattern of variables' names, the pattern of their valid values."""


def complete_traces(block: Traces, environment: Mapping[str, str], warn: Callable[[str], None]) -> Traces | None:
    """Return the settings in effect; None if a variable turns traces off.

    Raises:
        WrongValue: a key is invalid, or the variable of the endpoint or the headers. An invalid variable of the protocol or
            the sampler is ignored with a warning.
    """
    if _is_turned_off(environment):
        return None
    name, protocol = _exporter_variable(environment, "PROTOCOL")
    if protocol.lower() not in ("", "http/protobuf") and not block.endpoint:
        warn(f"{name} is ignored: only http/protobuf is supported; collectors usually take it on port 4318")
    if block.sample_ratio is not None and not 0 <= block.sample_ratio <= 1:
        raise WrongValue(f"sample_ratio: {block.sample_ratio} is not between 0 and 1")
    ratio, follows_clients = _sampler(environment, warn)
    settings = structs.replace(
        block,
        endpoint=_endpoint(block.endpoint, environment),
        headers=_headers(block.headers, environment),
        sample_ratio=ratio if block.sample_ratio is None else block.sample_ratio,
        follow_clients=follows_clients if block.follow_clients is None else block.follow_clients,
        tls_ca_file=block.tls_ca_file or _exporter_value(environment, "CERTIFICATE"),
        tls_cert_file=block.tls_cert_file or _exporter_value(environment, "CLIENT_CERTIFICATE"),
        tls_key_file=block.tls_key_file or _exporter_value(environment, "CLIENT_KEY"),
    )
    if settings.tls_key_file and not settings.tls_cert_file:
        raise WrongValue("tls_key_file needs tls_cert_file")
    if (block.tls_ca_file or block.tls_cert_file) and urlsplit(settings.endpoint).scheme != "https":
        raise WrongValue("tls_ca_file and tls_cert_file need an endpoint with https")
    return settings


def invalid_numbers(environment: Mapping[str, str]) -> list[str]:
    """Return the names of the variables that the library reads itself, and would fail on."""
    invalid = []
    for name, value in environment.items():
        if not value:
            continue
        for name_pattern, value_pattern in _NUMBERS.items():
            if re.fullmatch(name_pattern, name) and not re.fullmatch(value_pattern, value.strip()):
                invalid.append(name)
    return invalid


def _is_turned_off(environment: Mapping[str, str]) -> bool:
    _, sdk_disabled = variable(environment, "OTEL_SDK_DISABLED")
    if sdk_disabled.lower() == "true":
        return True
    _, exporter = variable(environment, "OTEL_TRACES_EXPORTER")
    return exporter.lower() == "none"


def _exporter_value(environment: Mapping[str, str], name: str) -> str:
    _, value = _exporter_variable(environment, name)
    return value


def _exporter_variable(environment: Mapping[str, str], name: str) -> tuple[str, str]:
    """Return the full name and the value of the variable for traces, or else of that for all signals; empty if unset."""
    return variable(environment, f"OTEL_EXPORTER_OTLP_TRACES_{name}", f"OTEL_EXPORTER_OTLP_{name}")


def _endpoint(given: str, environment: Mapping[str, str]) -> str:
    """Return the URL that receives the traces. A collector's base URL gets the standard path; others stay unchanged."""
    if given:
        name, url = "endpoint", given
    else:
        name, url = _exporter_variable(environment, "ENDPOINT")
    if not url:
        raise WrongValue("set endpoint, or OTEL_EXPORTER_OTLP_ENDPOINT")
    if not _is_http_url(url):
        raise WrongValue(f"{name}: expected a URL like https://collector:4318")
    parts = urlsplit(url)
    is_for_all_signals = name == "OTEL_EXPORTER_OTLP_ENDPOINT"
    is_key_without_path = name == "endpoint" and not parts.path.strip("/")
    if is_for_all_signals or is_key_without_path:
        return parts._replace(path=parts.path.rstrip("/") + _PATH).geturl()
    return url


def _is_http_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        return False
    is_one_word = len(url.split()) == 1
    return parts.scheme in ("http", "https") and bool(parts.hostname) and port != 0 and is_one_word


def _headers(given: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    source, text = _exporter_variable(environment, "HEADERS")
    pairs = [pair.partition("=") for pair in text.split(",") if pair.strip()]
    if not all(separator for _, separator, _ in pairs):
        raise WrongValue(f"{source}: expected name=value, separated by commas")
    return _checked(source, {unquote(name): unquote(value) for name, _, value in pairs}) | _checked("headers", given)


def _checked(source: str, given: Mapping[str, str]) -> dict[str, str]:
    headers = {clean_value(name).lower(): clean_value(value) for name, value in given.items()}
    for name, value in headers.items():
        if not (_HEADER_NAME.fullmatch(name) and value.isascii() and value.isprintable()):
            raise WrongValue(f"{source}: a name or a value has characters that HTTP does not allow")
    return headers


def _sampler(environment: Mapping[str, str], warn: Callable[[str], None]) -> tuple[float, bool]:
    """Return the ratio that the variables choose, and whether clients override it."""
    _, given = variable(environment, "OTEL_TRACES_SAMPLER")
    sampler = given.lower() or f"{_PARENT_BASED}always_on"
    if sampler.removeprefix(_PARENT_BASED) not in _RATIOS:
        warn(f"OTEL_TRACES_SAMPLER is ignored: expected one of {', '.join(_RATIOS)}, with or without {_PARENT_BASED}")
        return 1.0, True
    ratio = _RATIOS[sampler.removeprefix(_PARENT_BASED)]
    if ratio is None:
        with suppress(WrongValue):  # If the argument is not a number, the ratio stays None.
            _, argument = variable(environment, "OTEL_TRACES_SAMPLER_ARG")
            ratio = number(argument or 1)
    if ratio is None or not 0 <= ratio <= 1:
        warn("OTEL_TRACES_SAMPLER_ARG is ignored: expected a number between 0 and 1")
        ratio = 1.0
    return ratio, sampler.startswith(_PARENT_BASED)
