"""The client's settings from flags, environment and the token file.

Flags have precedence over BAO_ variables, and these over VAULT_ variables. The token is BAO_TOKEN (VAULT_TOKEN), else the one
that `login` stored in `~/.vault-token` (0600, no newline), a file shared with Vault's own clients; BAO_TOKEN_PATH sets
another path.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from conclave.cli.flags import Values, setting
from conclave.client.errors import UsageError
from conclave.client.settings import TIMEOUT_SECONDS, Settings
from conclave.formats.durations import NANOSECONDS, format_duration_ns, parse_strict_duration_ns
from conclave.formats.files import replacing
from conclave.formats.text import clean_value, decode_text

_DIGITS_MAX: Final = 18


def client_settings(flags: Values, environment: Mapping[str, str]) -> Settings:
    """Determine the settings for all requests.

    Raises:
        UsageError: a variable or header is invalid.
    """
    headers = flags.pairs("header")
    for name in headers:
        if name.lower().startswith("x-vault-"):
            raise UsageError(f"-header must not set {name}: headers that start with X-Vault- are the client's own")
    namespace = clean_value(flags.text("namespace")).strip("/ ")
    wrap_ns = flags.integer("wrap-ttl")
    show = "curl" if flags.boolean("output-curl-string") else "policy" if flags.boolean("output-policy") else ""
    if flags.boolean("output-curl-string") and flags.boolean("output-policy"):
        raise UsageError("cannot specify both -output-curl-string and -output-policy")
    return Settings(
        address=clean_value(flags.text("agent-address") or flags.text("address")) or Settings().address,
        token=clean_value(flags.text("dr-token")) or read_token(environment),
        namespace=namespace + "/" if namespace else "",
        wrap_ttl=format_duration_ns(wrap_ns) if wrap_ns else "",
        mfa=tuple(flags.strings("mfa")),
        unlock_key=flags.text("unlock-key"),
        headers=tuple(headers.items()),
        ca_cert=flags.text("ca-cert"),
        ca_cert_text=setting(environment, "CACERT_BYTES"),
        ca_path=flags.text("ca-path"),
        client_cert=flags.text("client-cert"),
        client_key=flags.text("client-key"),
        tls_server_name=flags.text("tls-server-name"),
        is_tls_checked=not flags.boolean("tls-skip-verify"),
        are_redirects_followed=not flags.boolean("disable-redirects"),
        retries_max=_number(environment, "MAX_RETRIES"),
        timeout_seconds=_timeout_seconds(environment),
        show=show,
    )


def bulk_settings(settings: Settings) -> Settings:
    """Return the client's settings for a command that sends many requests.

    Raises:
        UsageError: a flag only makes sense for a single request.
    """
    if settings.show or settings.wrap_ttl:
        raise UsageError("This command sends many requests; it has no -output-curl-string, -output-policy or -wrap-ttl")
    return settings


def _number(environment: Mapping[str, str], name: str) -> int:
    text = setting(environment, name)
    if text and not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
        raise UsageError(f"BAO_{name} must be a number, not {text!r}")
    return int(text or "0")


def _timeout_seconds(environment: Mapping[str, str]) -> float | None:
    """Return the time limit of a request; None, given as 0 or less, means no limit."""
    text = setting(environment, "CLIENT_TIMEOUT")
    if not text:
        return TIMEOUT_SECONDS
    try:
        seconds = parse_strict_duration_ns(text) / NANOSECONDS
    except ValueError as error:
        raise UsageError(f"BAO_CLIENT_TIMEOUT: {error}") from error
    return seconds if seconds > 0 else None


def token_file(environment: Mapping[str, str]) -> Path:
    """Return the path of the stored token."""
    named = setting(environment, "TOKEN_PATH")
    return Path(named) if named else Path(environment.get("HOME") or "/") / ".vault-token"


def read_token(environment: Mapping[str, str]) -> str:
    """Return the token of the environment, else that of the token file, else "".

    Raises:
        TextError: the file does not contain a token.
    """
    named = setting(environment, "TOKEN")
    if named:
        return named
    file = token_file(environment)
    try:
        content = file.read_bytes()
    except OSError:  # Usually the file does not exist; an unreadable one is treated the same.
        return ""
    return clean_value(decode_text(content, str(file)))


def store_token(environment: Mapping[str, str], token: str) -> None:
    """Store a token for later commands, readable only by its owner, replacing another one atomically.

    Raises:
        OSError: it cannot be written.
    """
    with replacing(token_file(environment)) as file:
        file.write(token.encode())
