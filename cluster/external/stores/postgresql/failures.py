"""Turns the errors of asyncpg into those of a store. Pure.

There are two kinds. A *rejection* (`StoreMisconfigured`) lasts until an operator changes something, such as a wrong password.
An *outage* (a plain `StoreError`) may end by itself. A *code* is PostgreSQL's SQLSTATE, which has five characters.

The server's own text is never passed on: it names users, hosts and databases, and may quote a part of a malformed URL.

Source: the appendix "PostgreSQL Error Codes" of PostgreSQL's manual.
"""

import os
import socket
import ssl
from collections.abc import Mapping
from typing import Final

from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured

READ_ONLY: Final = "the database is read-only"
TABLE_GONE: Final = "the table is gone; restore it, or restart this node to begin with an empty one"
_WRONG_PASSWORD: Final = "the user or the password is wrong"  # noqa: S105  # a message
_NO_DATABASE: Final = "the database does not exist"
_NO_CONNECTIONS: Final = "the server has no free connections"
_WRONG_PARAMETER: Final = "the server rejects a parameter of connection_url"
_POOLER: Final = "08P01"
"""The connection pooler PgBouncer has this one code for all its errors, so only their texts tell them apart."""
_LOGIN_REJECTED: Final = "28000"

_REJECTIONS: Final = {
    "28P01": _WRONG_PASSWORD,
    _LOGIN_REJECTED: "the server rejects the login; check the user, the client certificate, sslmode and pg_hba.conf",
    "3D000": _NO_DATABASE,
    "42501": "the user lacks a privilege on the database or the table",
    "42P01": TABLE_GONE,
}
_WRONG_PARAMETER_CODES: Final = frozenset({"22023", "42601", "42602", "42704", "55P02"})
"""Invalid value, syntax error, invalid name, undefined object, unchangeable parameter. See `explain_login`."""
_POOLER_REJECTIONS: Final = {
    "authentication failed": _WRONG_PASSWORD,
    "no such user": _WRONG_PASSWORD,
    "no such database": _NO_DATABASE,
    "unsupported startup parameter": _WRONG_PARAMETER,
    "SSL required": "the server requires TLS; change sslmode",
}
"""By a part of PgBouncer's message."""
_OUTAGES: Final = {
    _POOLER: "the pooler has no connection to the database",
    "08": "the connection was closed",
    "25006": READ_ONLY,
    "53100": "the database's disk is full",
    "53300": _NO_CONNECTIONS,
    "55P03": "another transaction holds a lock; it may be waiting for a synchronous standby",
    "57014": "the server has cancelled the statement",
    "57P": "the server is starting or stopping, or has ended the connection",
}
"""By the beginning of the code; the first match counts."""


def explain(error: Exception) -> StoreError:
    """Return the store's error; `StoreMisconfigured` if waiting does not help."""
    if tls_error := _tls_error(error):
        return _explain_tls(tls_error)
    if lacks_tls(error):
        return StoreMisconfigured("the server does not offer TLS, which sslmode requires")
    if isinstance(error, OSError):
        return StoreError(_network_reason(error))
    code = _code(error)
    if code in _REJECTIONS:
        return StoreMisconfigured(_REJECTIONS[code])
    if code == _POOLER:
        for text, reason in _POOLER_REJECTIONS.items():
            if text in str(error):
                return StoreMisconfigured(reason)
    return StoreError(_outage_reason(error, code))


def explain_login(error: Exception) -> StoreError:
    """Do the same as `explain`, for an error before the first statement.

    At that point, the server has only seen the parameters of the URL. So an error of syntax or of a value is about those.
    """
    return StoreMisconfigured(_WRONG_PARAMETER) if _code(error) in _WRONG_PARAMETER_CODES else explain(error)


def combined(errors: Mapping[int, StoreError], hosts_count: int) -> StoreError:
    """Return one error for those of several hosts, by their positions in the URL."""
    is_rejected = any(isinstance(error, StoreMisconfigured) for error in errors.values())
    kind = StoreMisconfigured if is_rejected else StoreError
    reasons = {str(error) for error in errors.values()}
    if len(errors) == hosts_count and len(reasons) == 1:
        return kind(reasons.pop())
    return kind("; ".join(f"host {host + 1}: {errors[host]}" for host in sorted(errors)))


def lacks_tls(error: Exception) -> bool:
    """Tell whether the server has declined to start TLS."""
    return isinstance(error, ConnectionError) and str(error).endswith("rejected SSL upgrade")


def may_depend_on_tls(error: Exception) -> bool:
    """Tell whether a login that has failed with TLS may work without it, or the reverse."""
    code = _code(error)
    # A rule of pg_hba.conf can admit only connections with TLS, or only those without. PgBouncer can require TLS, too.
    is_rejected_by_rule = code == _LOGIN_REJECTED or (code == _POOLER and "SSL required" in str(error))
    return is_rejected_by_rule or lacks_tls(error) or _tls_error(error) is not None


def _code(error: Exception) -> str:
    return getattr(error, "sqlstate", None) or ""


def _tls_error(error: Exception) -> ssl.SSLError | None:
    # With TLS 1.3, the server rejects a client certificate only after the handshake. The error is then a lost connection,
    # and the error of TLS is its `__cause__`.
    return next((each for each in (error, error.__cause__) if isinstance(each, ssl.SSLError)), None)


def _explain_tls(error: ssl.SSLError) -> StoreError:
    if isinstance(error, ssl.SSLCertVerificationError):
        reason = error.verify_message.partition(",")[0]  # The rest names the host.
        return StoreMisconfigured(f"the server's certificate is not accepted: {reason}")
    reason = (getattr(error, "reason", None) or "closed").lower().replace("_", " ")
    # With an alert, such as "tlsv1 alert unknown ca", the server says why it refuses. An internal error is its own failure.
    is_rejected = "alert" in reason and "internal error" not in reason
    kind = StoreMisconfigured if is_rejected else StoreError
    return kind(f"TLS has failed: {reason}")


def _outage_reason(error: Exception, code: str) -> str:
    for prefix, reason in _OUTAGES.items():
        if code.startswith(prefix):
            return reason
    if code:
        return f"{type(error).__name__} (SQLSTATE {code}); see the server's log"
    return type(error).__name__


def _network_reason(error: OSError) -> str:
    if isinstance(error, socket.gaierror):
        return "the host's name does not resolve"
    if isinstance(error, TimeoutError):
        return "the connection has timed out"
    return os.strerror(error.errno).lower() if error.errno else "the connection has failed"
