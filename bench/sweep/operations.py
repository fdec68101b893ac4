"""The operations of the sweep: the everyday requests of each family, whatever their results are."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from bench.sweep import core, engines
from bench.sweep.servers import Request, Server


class Operation(NamedTuple):
    """One row.

    Attributes:
        requests: prepares a server, and returns a number of requests.
        per_turn: the requests of one turn; they take a peer about a sixth of a second.
        per_ceiling_turn: the same for the server with four workers; 0 if no ceiling is computed.
        is_read_only: it stores nothing, so no flush follows it.
    """

    family: str
    name: str
    requests: Callable[[Server, int], list[Request]]
    per_turn: int
    per_ceiling_turn: int = 0
    is_read_only: bool = False


_reading: Final = partial(Operation, is_read_only=True)
OPERATIONS: Final = (
    _reading("kv", "kv read, repeated", engines.kv_reads, 144, 1920),
    Operation("kv", "kv read, first time", engines.kv_first_reads, 72),
    _reading("kv", "kv read, 100 kB", engines.kv_large_reads, 36),
    _reading("kv", "kv read, new connection", engines.kv_connecting_reads, 48),
    _reading("kv", "kv list, 100 names", engines.kv_lists, 72),
    Operation("kv", "kv write", engines.kv_writes, 72, 288),
    Operation("kv", "kv delete", engines.kv_deletions, 48),
    _reading("transit", "transit encrypt", engines.encryptions, 120, 1440),
    _reading("transit", "transit decrypt", engines.decryptions, 120),
    _reading("transit", "transit encrypt, batch of 100", partial(engines.encryptions, batch=100), 36),
    _reading("transit", "transit sign, P-256", engines.signatures, 96),
    _reading("transit", "transit verify, P-256", engines.verifications, 96),
    Operation("pki", "pki issue, P-256", engines.issuances, 48, 144),
    Operation("pki", "pki sign, RSA-2048", engines.signed_requests, 36),
    Operation("pki", "pki revoke", engines.certificate_revocations, 12),
    _reading("pki", "pki OCSP", engines.ocsp_requests, 48),
    _reading("ssh and totp", "ssh sign, Ed25519", engines.ssh_signatures, 96),
    Operation("ssh and totp", "totp new key", engines.totp_keys, 12),
    _reading("ssh and totp", "totp code", engines.totp_codes, 120),
    Operation("logins", "login, approle", core.approle_logins, 72),
    Operation("logins", "approle secret id", core.secret_ids, 72),
    Operation("logins", "login, jwt", core.jwt_logins, 72, 192),
    Operation("logins", "login, kubernetes", core.kubernetes_logins, 48, 96),
    Operation("logins", "login, userpass", core.userpass_logins, 2),
    Operation("tokens", "token create", core.token_creations, 72),
    _reading("tokens", "token lookup", core.token_lookups, 120),
    Operation("tokens", "token renew", core.token_renewals, 72),
    Operation("tokens", "token revoke", core.token_revocations, 36, 96),
    Operation("wrapping", "wrap a read", core.wrapped_reads, 48),
    Operation("wrapping", "unwrap", core.unwrappings, 36),
    Operation("identity", "entity write", core.entity_writes, 48),
    _reading("identity", "identity token", core.identity_tokens, 36),
    Operation("PostgreSQL", "database credentials", engines.credentials, 24, 48),
    Operation("PostgreSQL", "database lease renew", engines.lease_renewals, 36),
    Operation("PostgreSQL", "database lease revoke", engines.lease_revocations, 12),
    Operation("operating", "policy write", core.policy_writes, 48),
    Operation("operating", "mount", core.mounts, 12),
    _reading("operating", "health", core.health_checks, 360),
    _reading("operating", "metrics", core.scrapes, 12),
    Operation("operating", "snapshot", core.snapshots, 1),
    # This comes last, because it changes the handshake of all later connections.
    Operation("logins", "login, cert, new connection", core.cert_logins, 36),
)
