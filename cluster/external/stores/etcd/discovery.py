"""Finds etcd's members in DNS. Source: etcd's "Clustering Guide", section "DNS discovery"."""

import dns.asyncresolver
import dns.exception
import dns.resolver

from conclave.cluster.external.stores.etcd.settings import EtcdSettings
from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured


async def discover(settings: EtcdSettings) -> list[str]:
    """Return the URLs in the SRV records. With TLS files, members without TLS are left out.

    Raises:
        StoreMisconfigured: there are no records.
        StoreError: DNS has failed.
    """
    urls = await _urls("https", "_etcd-client-ssl", settings)
    if not settings.tls_ca_file and not settings.tls_cert_file:
        urls += await _urls("http", "_etcd-client", settings)
    if not urls:
        raise StoreMisconfigured("discovery_srv: the domain has no SRV records for etcd's clients")
    return urls


async def _urls(scheme: str, service: str, settings: EtcdSettings) -> list[str]:
    suffix = f"-{settings.discovery_srv_name}" if settings.discovery_srv_name else ""
    try:
        found = await dns.asyncresolver.resolve(f"{service}{suffix}._tcp.{settings.discovery_srv}", "SRV", search=True)
    except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
        return []
    except dns.exception.SyntaxError, dns.exception.FormError:
        raise StoreMisconfigured("discovery_srv: this is not a domain name") from None
    except dns.exception.DNSException, OSError:
        raise StoreError("discovery_srv: the DNS query has failed") from None
    records = sorted(found, key=lambda record: record.priority)
    return [f"{scheme}://{each.target.to_text(omit_final_dot=True)}:{each.port}" for each in records if each.port]
