"""The requests of logins, tokens, identity and sys/. Each function prepares a server, and returns `count` requests."""

import time
from typing import Any, Final

from bench.sweep.engines import get, kv_first_reads, kv_reads, new_name, post, repeated
from bench.sweep.outside import KUBERNETES, api_server
from bench.sweep.servers import CLIENTS, POLICY, Request, Server
from tests.support.identity_provider import RSA, pem, sign
from tests.support.kubernetes_cluster import ISSUER

USERS: Final = 24
_TOKEN_FIELDS: Final = {"token_policies": [POLICY], "token_ttl": "1h"}
_GZIP: Final = "\x1f\x8b"

# -- logins --


def _logins(server: Server, path: str, users: list[dict[str, Any]], count: int) -> list[Request]:
    """Each user has logged in once, because the first login creates an entity."""
    logins = [post(f"auth/{path}", fields, "client_token", "") for fields in users]
    server.send(logins)
    return repeated(logins, count)


def _lifetime() -> dict[str, Any]:
    now = int(time.time())
    return {"iat": now, "exp": now + 3600}


def _approle(server: Server) -> str:
    server.enable("auth", "approle")
    role = f"auth/approle/role/{new_name()}"
    server.write(role, **_TOKEN_FIELDS)
    return role


def approle_logins(server: Server, count: int) -> list[Request]:
    """Log in with one secret id."""
    role = _approle(server)
    (role_id,) = server.values([get(f"{role}/role-id")], "data", "role_id")
    fields = {"role_id": role_id, "secret_id": server.write(f"{role}/secret-id")["data"]["secret_id"]}
    return _logins(server, "approle/login", [fields], count)


def secret_ids(server: Server, count: int) -> list[Request]:
    """Create secret ids for a role of each client, because OpenBao fails concurrent requests for one role."""
    return repeated([post(f"{_approle(server)}/secret-id", {}, "secret_id_accessor") for _ in range(CLIENTS)], count)


def jwt_logins(server: Server, count: int) -> list[Request]:
    """Log in with RS256 and a static key."""
    server.enable("auth", "jwt")
    server.write("auth/jwt/config", jwt_validation_pubkeys=[pem(RSA)])
    server.write("auth/jwt/role/app", role_type="jwt", user_claim="sub", bound_audiences="sweep", **_TOKEN_FIELDS)
    tokens = (sign({"sub": f"user-{number}", "aud": "sweep", **_lifetime()}, RSA) for number in range(USERS))
    return _logins(server, "jwt/login", [{"role": "app", "jwt": each} for each in tokens], count)


def kubernetes_logins(server: Server, count: int) -> list[Request]:
    """Log in with tokens that the API server reviews."""
    server.enable("auth", "kubernetes")
    place = server.outside.get(api_server)
    server.write("auth/kubernetes/config", **place, token_reviewer_jwt=KUBERNETES.token(), disable_local_ca_jwt=True)
    bounds = {"bound_service_account_names": "*", "bound_service_account_namespaces": "*", "audience": ISSUER}
    server.write("auth/kubernetes/role/app", **bounds, **_TOKEN_FIELDS)
    users = [{"role": "app", "jwt": KUBERNETES.token(account, **_lifetime())} for account in KUBERNETES.uids]
    return _logins(server, "kubernetes/login", users, count)


def userpass_logins(server: Server, count: int) -> list[Request]:
    """Log in with a password, which each program hashes in its default way."""
    server.enable("auth", "userpass")
    fields = {"password": new_name()}
    server.write("auth/userpass/users/user", **fields, **_TOKEN_FIELDS)
    return _logins(server, "userpass/login/user", [fields], count)


def cert_logins(server: Server, count: int) -> list[Request]:
    """Log in with a client certificate, each time on a new connection."""
    server.enable("auth", "cert")
    server.write("auth/cert/certs/app", certificate=server.authority.file.read_text(), **_TOKEN_FIELDS)
    server.show_certificate()
    return [each._replace(has_new_connection=True) for each in _logins(server, "cert/login", [{}], count)]


# -- tokens, wrapping and identity --


def _tokens(server: Server, count: int) -> list[str]:
    return server.values(jwt_logins(server, count), "auth", "client_token")


def token_creations(_server: Server, count: int) -> list[Request]:
    """Create child tokens."""
    return [post("auth/token/create", {"policies": [POLICY], "ttl": "1h"}, "client_token")] * count


def token_lookups(server: Server, count: int) -> list[Request]:
    """Let tokens look themselves up."""
    lookups = [get("auth/token/lookup-self", expected=each, token=each) for each in _tokens(server, USERS)]
    return repeated(lookups, count)


def token_renewals(server: Server, count: int) -> list[Request]:
    """Let tokens renew themselves."""
    return repeated([post("auth/token/renew-self", {}, "client_token", each) for each in _tokens(server, USERS)], count)


def token_revocations(server: Server, count: int) -> list[Request]:
    """Let tokens revoke themselves."""
    return [post("auth/token/revoke-self", {}, token=each) for each in _tokens(server, count)]


def wrapped_reads(server: Server, count: int) -> list[Request]:
    """Read secrets into wrapping tokens."""
    reads = kv_reads(server, count)
    return [each._replace(expected="creation_path", headers="X-Vault-Wrap-TTL: 1h\r\n") for each in reads]


def unwrappings(server: Server, count: int) -> list[Request]:
    """Unwrap secrets."""
    tokens = server.values(wrapped_reads(server, count), "wrap_info", "token")
    return [post("sys/wrapping/unwrap", {}, '"key7"', each) for each in tokens]


def entity_writes(_server: Server, count: int) -> list[Request]:
    """Create entities."""
    return [post("identity/entity", {"name": new_name(), "policies": [POLICY]}, '"id"') for _ in range(count)]


def identity_tokens(server: Server, count: int) -> list[Request]:
    """Issue identity tokens with the default algorithm, RS256."""
    server.write("identity/oidc/key/app", allowed_client_ids=["*"])
    server.write("identity/oidc/role/app", key="app", ttl="1h")
    requests = [get("identity/oidc/token/app", expected='"eyJ', token=each) for each in _tokens(server, USERS)]
    return repeated(requests, count)


# -- operating --


def policy_writes(_server: Server, count: int) -> list[Request]:
    """Create different policies with ten rules each."""

    def rules() -> str:
        return "".join(f'path "secret/data/{new_name()}/*" {{ capabilities = ["read", "list"] }}\n' for _ in range(10))

    return [post(f"sys/policies/acl/{new_name()}", {"policy": rules()}) for _ in range(count)]


def mounts(_server: Server, count: int) -> list[Request]:
    """Mount kv-v2."""
    return [post(f"sys/mounts/{new_name()}", {"type": "kv-v2"}) for _ in range(count)]


def health_checks(_server: Server, count: int) -> list[Request]:
    """Ask for the node's health, without a token."""
    return [get("sys/health", expected='"sealed":false', token="")] * count


def scrapes(_server: Server, count: int) -> list[Request]:
    """Read the metrics, as Prometheus does."""
    return [get("sys/metrics?format=prometheus", expected="core_unsealed")] * count


def snapshots(server: Server, count: int) -> list[Request]:
    """Download snapshots of all that the earlier operations stored, and 100 more secrets."""
    kv_first_reads(server, 100)
    return [get("sys/storage/raft/snapshot", expected=_GZIP)] * count
