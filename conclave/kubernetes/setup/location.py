"""Finds the addresses at which the plugins of kube-apiserver reach the vault, for `conclave kubernetes setup` (`plan.py`).

The *vault* is the Conclave cluster; "cluster" alone means a Kubernetes cluster here. With the plugins, kube-apiserver needs
the vault. So if the vault runs in pods of the same cluster, neither can start again once all those pods are down.

This module therefore also looks for *signs* that the vault runs in pods. No sign tells in which cluster a pod runs, so the
result is only a warning, and it names its evidence.
"""

import ipaddress
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final
from urllib.parse import urlsplit

from conclave.client.api import Client
from conclave.client.errors import Rejected, UsageError
from conclave.client.tls import authorities
from conclave.kubernetes.setup.plan import Plan, Report, Server, is_url

_CLUSTER_NAME: Final = re.compile(r"\.(svc|cluster\.local)\.?$|^([^.]+)-\d+\.\2-internal(\.|$)")
"""Names of Services and pods, and the Helm chart's names of its members, such as vault-0.vault-internal."""


def locate(client: Client, plan: Plan, environment: Mapping[str, str], report: Report) -> Server:
    """Return how the plugins reach the vault, and warn about that way.

    Raises:
        UsageError: there is no address that the plugins can use.
    """
    settings = client.settings
    root = client.replaced(namespace="")
    status = _read_if_permitted(root, "sys/ha-status")
    config = _read_if_permitted(root, "sys/config/state/sanitized")
    members = status.get("nodes") or []
    client_address = settings.address.rstrip("/")
    addresses = _plugin_addresses(plan, members, client_address, report)

    all_addresses = [*addresses, client_address]
    for member in members:
        all_addresses += [member.get("api_address", ""), member.get("cluster_address", "")]
    is_in_pod = "KUBERNETES_SERVICE_HOST" in environment and _is_loopback(client_address)
    if found := signs(all_addresses, config, is_in_pod=is_in_pod):
        report.warnings.append(
            f"The vault seems to run inside a Kubernetes cluster: {'; '.join(found)}. If that is the cluster that it would "
            "serve, neither can start again once all its pods are down (the start-up circle). Run the vault outside "
            "that cluster, or as static pods."
        )
    elif not (status and config):
        report.warnings.append(
            "This token cannot read sys/ha-status and sys/config/state/sanitized. Check yourself that the vault does "
            "not run inside the cluster that it would serve."
        )
    unencrypted = [address for address in addresses if address.startswith("http://") and not _is_loopback(address)]
    if unencrypted:
        report.warnings.append(f"The plugins would send credentials and keys without TLS to {', '.join(unencrypted)}.")
    if not settings.is_tls_checked:
        report.warnings.append(
            "The plugins check the vault's certificate despite -tls-skip-verify; give them -ca-cert."
        )
    return Server(addresses, settings.namespace.strip("/"), authorities(settings), settings.tls_server_name)


def _plugin_addresses(
    plan: Plan, members: list[dict[str, Any]], client_address: str, report: Report
) -> tuple[str, ...]:
    """Return the addresses of the plan, or else those of the members, or else the client's address.

    Raises:
        UsageError: the plugins cannot use them.
    """
    api_addresses = {node.get("api_address", "").rstrip("/") for node in members}
    reported = sorted(filter(is_url, api_addresses))
    addresses = tuple(dict.fromkeys(plan.addresses or reported or [client_address]))
    if not all(map(is_url, addresses)):
        raise UsageError("The members' addresses are unknown; name them with -plugin-address")
    if plan.auth == "cert" and not all(address.startswith("https://") for address in addresses):
        raise UsageError("-auth=cert needs TLS, but an address of the vault begins with http://")
    if not (plan.addresses or reported):
        report.warnings.append(
            f"The members are unknown, so the plugins use only {client_address}. Name all with -plugin-address."
        )
    return addresses


def signs(addresses: Iterable[str], config: Mapping[str, Any], *, is_in_pod: bool = False) -> list[str]:
    """Return the signs that a server with these addresses and this configuration runs in a pod.

    `is_in_pod` tells that this command itself runs in a pod, and reaches the server on loopback.
    """
    names = sorted({host for host in map(_host, addresses) if _CLUSTER_NAME.search(host)})
    found = [f"only a cluster's DNS knows {', '.join(names)}"] if names else []
    if "pod_name" in (config.get("service_registration") or {}):
        found.append('its configuration has service_registration "kubernetes"')
    if is_in_pod:
        found.append("this command runs in a pod, and reaches it on loopback")
    return found


def _read_if_permitted(client: Client, path: str) -> dict[str, Any]:
    """Return the data at a path; empty if it is missing or denied, as it is to the administrator of a namespace."""
    try:
        return client.fetch("GET", path).get("data") or {}
    except Rejected as error:
        if error.status not in {403, 404}:
            raise
        return {}


def _host(address: str) -> str:
    try:
        return urlsplit(address).hostname or ""
    except ValueError:
        return ""


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(_host(address)).is_loopback
    except ValueError:
        return _host(address) == "localhost"
