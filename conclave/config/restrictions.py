"""Decides whether an unknown key in a configuration file is an error, because it was meant as a restriction.

A *restriction* is a key that limits a server or a listener, such as `tls_min_version`. Ignoring one would leave open what the
operator has closed. So a server, an agent or a proxy does not start if a restriction is misspelt, in the wrong block, or not
supported. Nor does it start with an unknown key whose words suggest a restriction. Any other unknown key only causes a
warning.
"""

import re
from collections.abc import Collection, Iterable
from typing import Final
lazy from difflib import get_close_matches

from conclave.config.unsupported import NO, NOTHING, unsupported_key

OF_LISTENERS: Final = frozenset(
    {
        "chroot_namespace",
        "disable_replication_status_endpoints",
        "disable_unauthed_generate_root_endpoints",
        "disable_unauthed_rekey_endpoints",
        "disallow_metrics",
        "metrics_only",
        "proxy_protocol_authorized_addrs",
        "proxy_protocol_behavior",
        "redact_addresses",
        "redact_cluster_name",
        "redact_version",
        "require_request_header",
        "role",
        "socket_group",
        "socket_mode",
        "socket_user",
        "tls_cipher_suites",
        "tls_client_ca_file",
        "tls_key_exchange_preferences",
        "tls_min_version",
        "tls_require_and_verify_client_cert",
        "x_forwarded_for_authorized_addrs",
    }
)
OF_SERVERS: Final = OF_LISTENERS | {
    "audit",
    "default_lease_ttl",
    "lockout_counter_reset",
    "lockout_duration",
    "lockout_threshold",
    "max_lease_ttl",
    "pause_jobs",
    "user_lockout",
}
SIMILARITY_MIN: Final = 0.8
"""A key counts as a misspelling of a real one from this similarity on, which `difflib` measures from 0 to 1."""
_RESTRICTING_WORDS: Final = re.compile(
    r"""
      chroot | jail | restrict | requir | enforc | redact | lockout | read_?only
    | verif | mtls | mutual | client_?(auth|ca|cert) | cipher | min(imum)?_?tls | tls_?min
    | allowed | authori[sz]ed | deny | denied | disallow | cidr | (allow|block|white|black)_?list
    """,
    re.VERBOSE,
)
"""These words suggest a restriction in a key that resembles no real one, such as `tls_verify_client_cert`."""
_RELAXING_WORDS: Final = re.compile(r"skip|insecure|unsafe|disable|prefer")
"""With one of these words, the key lifts a restriction instead, as `tls_skip_verify` does."""


def client_certificate_problem(*, has_tls: bool, ca_file: str, is_disabled: bool) -> str:
    """Return why a listener's `tls_require_and_verify_client_cert` would not keep strangers out; "" if it does."""
    if is_disabled:
        return "tls_require_and_verify_client_cert and tls_disable_client_certs exclude each other"
    if not has_tls:
        return "tls_require_and_verify_client_cert needs TLS; set tls_cert_file and tls_key_file, and no tls_disable"
    if not ca_file:
        return "tls_require_and_verify_client_cert needs tls_client_ca_file, with the CAs whose clients may connect"
    return ""


def ignored_restriction(
    key: str, value: object, *, restricting: Collection[str], known: Iterable[str], given: Collection[str]
) -> str:
    """Return the error for a key that its block does not have; "" if a warning is enough.

    The most similar real key counts as the one that was meant. So `tls_min_verison = "tls13"` is an error, unless the block
    also sets `tls_min_version`. A false or empty value restricts nothing, and is never an error.

    Args:
        restricting: the keys that are restrictions, in any block, such as `OF_SERVERS`.
        known: the keys that the block can have.
        given: the keys that the block has in the file.
    """
    if value in (*NO, *NOTHING):
        return ""
    known = set(known)
    spelling = key.lower().replace("-", "_")
    closest = get_close_matches(spelling, sorted({*known, *restricting}), n=1, cutoff=SIMILARITY_MIN)
    meant = closest[0] if closest else ""
    if meant not in restricting:
        if _reads_like_restriction(spelling):
            return f"{key}: unknown key, so its restriction would not apply; correct or remove it"
        return ""
    if meant not in known:
        return f"{key}: this block does not support {meant}, so that restriction would not apply; move or remove it"
    if meant in given:
        return ""
    return f"{key}: unknown key, so its restriction would not apply; did you mean {meant}?"


def _reads_like_restriction(key: str) -> bool:
    if unsupported_key(f"listener.{key}") is not None:  # Another server has it, and it is known to be harmless.
        return False
    return bool(_RESTRICTING_WORDS.search(key)) and not _RELAXING_WORDS.search(key)
