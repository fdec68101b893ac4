"""Decides how each part of the agent reaches the server. Flags override the environment, which overrides the files."""

from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

from conclave.agent.config import Cert, Config
from conclave.agent.errors import AgentError
from conclave.agent.options import Options
from conclave.agent.upstream import TlsContextCache, Upstream
from conclave.client.settings import Settings
from conclave.formats.text import variable


class Upstreams:
    """The connections of the agent's parts.

    Raises:
        AgentError: the address, the proxy or a TLS file is invalid.
    """

    def __init__(self, config: Config, options: Options) -> None:
        settings = _settings(config, options)
        proxy = proxy_for(settings.address, options.environment)
        trust = TlsContextCache(settings)
        unpooled = {*config.disable_idle_connections, *config.disable_keep_alives}
        self.templating = Upstream(trust, keeps_alive="templating" not in unpooled, proxy=proxy)
        self.proxying = Upstream(trust, keeps_alive=not unpooled & {"caching", "proxying"}, proxy=proxy)
        if config.auto_auth and isinstance(given := config.auto_auth.method.config, Cert):
            own = settings._replace(ca_cert=given.ca_cert or settings.ca_cert)
            trust = TlsContextCache(
                own._replace(client_cert=given.client_cert, client_key=given.client_key) if given.client_cert else own
            )
        # Logins and renewals are rare, and a new connection presents the newest client certificate.
        self.auth = Upstream(trust, keeps_alive=False, proxy=proxy)
        self.reload()

    def reload(self) -> None:
        """Read the TLS files for new connections."""
        if self.auth.settings.address.startswith("https://"):
            for trust in {self.auth.trust, self.templating.trust}:
                trust.reload()


def _settings(config: Config, options: Options) -> Settings:
    given, vault = options.client, config.vault
    address = options.address or vault.url or Settings().address
    if not address.startswith("unix://") and not (address.startswith(("http://", "https://")) and _host(address)):
        raise AgentError("the address of the server is not a URL like https://127.0.0.1:8200")
    namespace = ((config.auto_auth.method.namespace if config.auto_auth else "") or vault.namespace).strip("/")
    return given._replace(
        address=address,
        token="",
        namespace=given.namespace or (namespace + "/" if namespace else ""),
        ca_cert=given.ca_cert or vault.ca_cert,
        ca_path=given.ca_path or vault.ca_path,
        client_cert=given.client_cert or vault.client_cert,
        client_key=given.client_key or vault.client_key,
        tls_server_name=given.tls_server_name or vault.tls_server_name,
        is_tls_checked=not vault.tls_skip_verify if options.is_tls_checked is None else options.is_tls_checked,
    )


def proxy_for(address: str, environment: Mapping[str, str]) -> str:
    """Return the URL of the HTTP proxy for a server; "" for a direct connection. Only HTTPS uses a proxy.

    Raises:
        AgentError: the proxy's URL is invalid.
    """
    if not address.startswith("https://"):
        return ""
    proxy = variable(environment, "BAO_PROXY_ADDR", "VAULT_PROXY_ADDR", "BAO_HTTP_PROXY", "VAULT_HTTP_PROXY")[1]
    exceptions = f"localhost,127.0.0.0/8,::1,{variable(environment, 'NO_PROXY', 'no_proxy')[1]}".lower().split(",")
    if not proxy and not any(_covers(each.strip(), address) for each in exceptions):
        proxy = variable(environment, "HTTPS_PROXY", "https_proxy")[1]
    if proxy and "://" not in proxy:
        proxy = f"http://{proxy}"
    if proxy and not (proxy.startswith("http://") and _host(proxy)):
        raise AgentError("the address of the HTTP proxy is not a URL like http://proxy:3128")
    return proxy


def _covers(exception: str, address: str) -> bool:
    host = _host(address)
    with suppress(ValueError):
        return ip_address(host) in ip_network(exception, strict=False)
    names = (f".{host}", f".{host}:{urlsplit(address).port or 443}")
    return exception == "*" or (bool(exception) and any(name.endswith("." + exception.lstrip("*.")) for name in names))


def _host(url: str) -> str:
    """Return the host of a URL; "" if the URL is invalid."""
    with suppress(ValueError):
        parts = urlsplit(url)
        return (parts.hostname or "") if parts.port != 0 else ""
    return ""
