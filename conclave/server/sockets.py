"""Converts the configuration of addresses, certificates and listeners for the parts that use it.

The HTTP layer and the node's lifecycle have their own types of settings. This module builds those from a `ServerConfig`: the
settings of each listener, the names for a certificate that the node issues itself, the node's addresses, and the nodes to
join. It also checks at the start that an address is free.
"""

import contextlib
import socket
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from urllib.parse import urlsplit

from msgspec import structs

from conclave.api.acceptor import ProxyRules
from conclave.api.listener import ListenerSettings
from conclave.api.protocol.proxy_headers import ForwardedFor, Networks
from conclave.api.restrictions import REKEY_PREFIX, ROOT_GENERATION_PREFIX, Rules
from conclave.api.sockets.listening import UnixSocket
from conclave.api.sockets.tls import TlsSettings
from conclave.config.addresses import Addresses, addresses, join, split
from conclave.config.interfaces import interface_addresses, own_address
from conclave.config.schema import Listener, RetryJoin, ServerConfig, UnixListener, is_open, listener_name
from conclave.formats.pem import certificates, private_key
from conclave.formats.text import read_file
from conclave.sdk.engine import Works
from conclave.server.options import StartFailed
from conclave.system.lifecycle.join.requests import JoinTarget
from conclave.system.lifecycle.node import UnsafeOptions
from conclave.system.lifecycle.routes import redaction
from conclave.system.routes.whole import PLACES


def listener_settings(config: ServerConfig, node_id: str = "") -> list[ListenerSettings]:
    """Return the settings of each listener.

    Args:
        config: of the node.
        node_id: the node's name in the cluster, for a response header.
    """
    return [_settings(listener, config, node_id) for listener in config.listener]


def _settings(listener: Listener | UnixListener, config: ServerConfig, node_id: str) -> ListenerSettings:
    common = ListenerSettings(
        name=listener_name(listener),
        response_headers=_response_headers(listener, config, node_id),
        rules=_rules(listener, config),
        max_request_size=listener.max_request_size_bytes,
        max_request_duration_seconds=(
            listener.max_request_duration_seconds or config.default_max_request_duration_seconds
        ),
        head_seconds_max=listener.http_read_header_timeout_seconds,
        read_seconds_max=listener.http_read_timeout_seconds,
        write_seconds_max=listener.http_write_timeout_seconds,
        idle_seconds_max=listener.http_idle_timeout_seconds,
        has_open_metrics=listener.telemetry.unauthenticated_metrics_access,
        has_prometheus=config.telemetry.prometheus_retention_time_seconds > 0,
        has_ui=config.ui and not listener.telemetry.metrics_only,
    )
    if isinstance(listener, UnixListener):
        file = UnixSocket(listener.socket_path, listener.socket_mode, listener.socket_user, listener.socket_group)
        return structs.replace(common, unix=file)
    return structs.replace(
        common,
        address=listener.address,
        tls=None if listener.tls_disable else _tls(listener),
        tls_reload_seconds=listener.tls_auto_reload_interval_seconds if listener.tls_auto_reload else 0.0,
        proxy=_proxy(listener),
        forwarded_for=_forwarded_for(listener),
    )


def _tls(listener: Listener) -> TlsSettings:
    return TlsSettings(
        cert_file=listener.tls_cert_file,
        key_file=listener.tls_key_file,
        client_ca_file=listener.tls_client_ca_file,
        require_and_verify_client_cert=listener.tls_require_and_verify_client_cert,
        disable_client_certs=listener.tls_disable_client_certs,
        min_version=listener.tls_min_version,
        max_version=listener.tls_max_version,
        cipher_suites=listener.tls_cipher_suites,
        prefer_server_cipher_suites=listener.tls_prefer_server_cipher_suites,
        key_exchange_preferences=listener.tls_key_exchange_preferences,
    )


def managed_file(config: ServerConfig) -> Path | None:
    """Return the certificate file of the listeners with `tls_managed`, which the node writes and renews itself.

    None if there is no such listener.
    """
    return next((Path(each.tls_cert_file) for each in _managed(config)), None)


def managed_names(config: ServerConfig, where: Addresses) -> list[str]:
    """Return this node's own names for the certificate in `managed_file`: the hosts of its API address and its listeners."""
    hosts = [urlsplit(where.api).hostname or ""]
    for listener in _managed(config):
        host, _ = split(listener.address)
        hosts.append(host)
    return [_certificate_name(host) for host in hosts]


def _certificate_name(host: str) -> str:
    """Return a host as a certificate has it. Loopback stands for a listener on all interfaces, such as "" or "0.0.0.0"."""
    without_zone, _, _ = host.partition("%")  # as in "fe80::1%eth0"
    try:
        address = ip_address(without_zone or "::")
    except ValueError:  # It is a DNS name.
        return host.lower().removesuffix(".").encode("idna").decode()
    return "127.0.0.1" if address.is_unspecified else str(address)


def _managed(config: ServerConfig) -> list[Listener]:
    return [each for each in config.listener if isinstance(each, Listener) and each.tls_managed]


def _proxy(listener: Listener) -> ProxyRules | None:
    if not listener.proxy_protocol_behavior:
        return None
    return ProxyRules(listener.proxy_protocol_behavior, Networks(listener.proxy_protocol_authorized_addrs))


def _forwarded_for(listener: Listener) -> ForwardedFor | None:
    if not listener.x_forwarded_for_authorized_addrs:
        return None
    return ForwardedFor(
        Networks(listener.x_forwarded_for_authorized_addrs),
        listener.x_forwarded_for_hop_skips,
        rejects_not_present=listener.x_forwarded_for_reject_not_present,
        rejects_not_authorized=listener.x_forwarded_for_reject_not_authorized,
    )


def _response_headers(
    listener: Listener | UnixListener, config: ServerConfig, node_id: str
) -> dict[str, dict[str, str]]:
    """Return a listener's additional response headers, by status."""
    headers = {status: dict(lines) for status, lines in listener.custom_response_headers.items()}
    for_any_status = headers.setdefault("default", {})
    if config.enable_response_header_hostname:
        for_any_status["x-vault-hostname"] = socket.gethostname()
    if config.enable_response_header_raft_node_id and node_id:
        for_any_status["x-vault-raft-node-id"] = node_id
    return headers if any(headers.values()) else {}


def _rules(listener: Listener | UnixListener, config: ServerConfig) -> Rules:
    """Return a listener's restrictions."""
    # Rekeying and generating a root token can work with key shares alone. If any listener allows that, the whole node does
    # (`unsafe_options`). Each other listener must then *close* those paths, which makes them need a token there.
    allowed = unsafe_options(config)
    enabled = config.enable_unauthenticated_access
    closed = []
    if allowed.unauthed_rekey and not is_open("rekey", listener, enabled):
        closed.append(REKEY_PREFIX)
    if allowed.unauthed_root_generation and not is_open("generate-root", listener, enabled):
        closed.append(ROOT_GENERATION_PREFIX)
    if listener.disable_unauthed_generate_root_endpoints:
        # Nobody can log in on a DR secondary, so some of its paths need no token either. This setting closes those, too.
        closed += sorted(PLACES.paths(Works.OPEN_ON_SECONDARY))
    redacted: list[str] = []
    if listener.redact_addresses:
        redacted += redaction.ADDRESSES
    if listener.redact_cluster_name:
        redacted += redaction.CLUSTER_NAME
    if listener.redact_version:
        redacted += redaction.VERSION
    return Rules(
        metrics_only=listener.telemetry.metrics_only,
        disallows_metrics=listener.telemetry.disallow_metrics,
        hides_replication_status=listener.disable_replication_status_endpoints,
        closed_prefixes=tuple(closed),
        redacted=tuple(redacted),
    )


def unsafe_options(config: ServerConfig) -> UnsafeOptions:
    """Return the dangerous operations that the node allows. One listener is enough; `_rules` restricts the others."""
    enabled = config.enable_unauthenticated_access
    return UnsafeOptions(
        unauthed_rekey=any(is_open("rekey", each, enabled) for each in config.listener),
        unauthed_root_generation=any(is_open("generate-root", each, enabled) for each in config.listener),
        audit_creation=config.unsafe_allow_api_audit_creation,
    )


def node_addresses(config: ServerConfig) -> Addresses:
    """Determine a node's listen addresses and its addresses for others.

    Raises:
        StartFailed: others cannot reach it, because this machine has only loopback addresses.
    """

    def host() -> str:
        found = own_host()
        if not found and not config.storage.has_peers:
            return "127.0.0.1"  # no other node has to reach it
        if not found:
            raise StartFailed("this machine has only loopback addresses: set api_addr and cluster_addr")
        return found

    if not config.api_addr and not any(isinstance(listener, Listener) for listener in config.listener):
        raise StartFailed('there is no listener "tcp": set api_addr and cluster_addr')
    return addresses(config, host)


def own_host() -> str:
    """Return an address of this machine for other machines; "" if it has none.

    That of its host name, unless that is a loopback address, as on Debian; else that of the default route.
    """
    with contextlib.suppress(OSError):
        for *_, address in socket.getaddrinfo(socket.gethostname(), None, socket.AF_INET, socket.SOCK_STREAM):
            if not ip_address(address[0]).is_loopback:
                return str(address[0])
    with contextlib.suppress(OSError):
        return own_address(interface_addresses())
    return ""


def require_free_addresses(config: ServerConfig, where: Addresses) -> None:
    """Check that the cluster address is available, because the first use may come much later.

    Raises:
        StartFailed: it is not; the message names it.
    """
    if config.storage.has_peers:
        require_free(*where.cluster_listen)


def require_free(host: str, port: int) -> None:
    """Check that an address is available for listening.

    Raises:
        StartFailed: it is not; the message names it.
    """
    try:
        for family, kind, protocol, _, address in socket.getaddrinfo(
            host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        ):
            with socket.socket(family, kind, protocol) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                probe.bind(address)
    except OSError as error:
        raise StartFailed(f"cannot listen on {join(host, port)}: {(error.strerror or str(error)).lower()}") from error


def join_targets(config: ServerConfig) -> list[JoinTarget]:
    """Return the nodes of `retry_join`, with the contents of their files.

    Raises:
        OSError: a file cannot be read.
    """
    return [_join_target(each) for each in config.storage.join_through]


def _join_target(retry: RetryJoin) -> JoinTarget:
    authority = _pem(certificates, "leader_ca_cert", retry.leader_ca_cert, retry.leader_ca_cert_file)
    certificate = _pem(certificates, "leader_client_cert", retry.leader_client_cert, retry.leader_client_cert_file)
    key = _pem(private_key, "leader_client_key", retry.leader_client_key, retry.leader_client_key_file)
    return JoinTarget(
        leader_api_address=retry.leader_api_addr.rstrip("/"),
        authority_pem=authority,
        client_certificate_pem=certificate,
        client_key_pem=key,
        server_name=retry.leader_tls_servername,
        authority_file=retry.leader_ca_cert_file,
    )


def _pem(read: Callable[[bytes, str], str], key: str, text: str, file: str) -> str:
    """Return the PEM of the setting `key`, from its `file` or else its `text`; "" if neither is given.

    `read` checks the PEM; its second argument names the source in errors.
    """
    if file:
        return read(read_file(Path(file)), f"{key}_file {file}")
    return read(text.encode(), key) if text else ""
