"""Decides how each part of the agent reaches the server. Flags override the environment, which overrides the files.

Each part gets an `Upstream`, its client for the server. With several addresses, that is a `Failover`, which has an upstream
for each address. A *trust* is the `TlsContextCache` of an upstream: its CAs and its client certificate.
"""

import logging
from pathlib import Path

from conclave.agent.config import Cert, Config, TokenFile
from conclave.agent.errors import AgentError
from conclave.agent.failover import Failover, Nodes
from conclave.agent.options import Options
from conclave.agent.upstream import TlsContextCache, Upstream
from conclave.client.http_proxy import is_address, proxy_for
from conclave.client.settings import Settings
from conclave.client.stored_token import server_of

log = logging.getLogger(__name__)


class Upstreams:
    """The connections of the agent's parts.

    Args:
        is_plugin: whether the process is a Kubernetes plugin. It then checks the health of a single address, too.

    Attributes:
        nodes: the health of the addresses; None if there is only one, and its health is not checked.
        auth: for the logins and renewals of auto-auth, and for its sinks.
        templating: for the requests of templates.
        proxying: for the requests of applications.
        anonymous: like `proxying`, but no auth method gets its client certificate (see `proxy/own_login.py`).

    Raises:
        CommandError: an address, the proxy or a TLS file is invalid.
    """

    def __init__(self, config: Config, options: Options, *, is_plugin: bool = False) -> None:
        addresses = _addresses(config, options)
        # For each address of the server, the HTTP proxy through which it is reached, if any.
        self._proxies = {address: proxy_for(address, options.environment) for address in addresses}
        settings = _settings(config, options, addresses[0])
        method = config.auto_auth.method.config if config.auto_auth else None
        if isinstance(method, TokenFile):
            # The file may have the token of a named server (`client/stored_token.py`), which no other address may get.
            settings = settings._replace(server=server_of(Path(method.token_file_path), self._proxies))
        trust = TlsContextCache(settings)
        auth_trust = _auth_trust(config, trust)
        is_watched = is_plugin or len(self._proxies) > 1
        self.nodes = Nodes(self._one_per_address(auth_trust, keeps_alive=True)) if is_watched else None
        # The parts for which the configuration forbids keeping a connection open between requests.
        unpooled = {*config.disable_idle_connections, *config.disable_keep_alives}
        self.templating = self._upstream(trust, keeps_alive="templating" not in unpooled)
        is_pooled = not unpooled & {"caching", "proxying"}
        self.proxying = self._upstream(trust, keeps_alive=is_pooled)
        self.anonymous = self.proxying
        if config.listener and settings.client_cert:
            # The fallback is for a server that does not agree to hide the certificate from its auth methods.
            without_certificate = TlsContextCache(settings._replace(client_cert="", client_key=""))
            anonymous_trust = TlsContextCache(settings, fallback=without_certificate)
            self.anonymous = self._upstream(anonymous_trust, keeps_alive=is_pooled)
        # Logins and renewals are rare, and a new connection presents the newest client certificate.
        self.auth = self._upstream(auth_trust, keeps_alive=False)
        self.reload()

    def reload(self) -> None:
        """Read the TLS files for new connections."""
        if any(address.startswith("https://") for address in self._proxies):
            for trust in {self.auth.trust, self.templating.trust, self.anonymous.trust}:
                trust.reload()

    def _upstream(self, trust: TlsContextCache, *, keeps_alive: bool) -> Upstream:
        upstreams = self._one_per_address(trust, keeps_alive=keeps_alive)
        if self.nodes is None:
            return upstreams[0]
        return Failover(trust, self.nodes, dict(zip(self._proxies, upstreams, strict=True)))

    def _one_per_address(self, trust: TlsContextCache, *, keeps_alive: bool) -> list[Upstream]:
        return [
            Upstream(trust, keeps_alive=keeps_alive, proxy=proxy, address=address)
            for address, proxy in self._proxies.items()
        ]


def _addresses(config: Config, options: Options) -> tuple[str, ...]:
    """Return the server's addresses."""
    # The configured list overrides the flag and VAULT_ADDR. Otherwise, their one address would silently disable the failover.
    addresses = config.vault.addresses
    if not addresses:
        single = options.address or config.vault.url or Settings().address
        addresses = (single,)
    if options.address and options.address not in addresses:
        log.warning("-address and VAULT_ADDR have no effect, because the configuration has vault.addresses")
    for address in addresses:
        if not is_address(address):
            raise AgentError("the address of the server is not a URL like https://127.0.0.1:8200")
    return addresses


def _auth_trust(config: Config, trust: TlsContextCache) -> TlsContextCache:
    """Return the TLS settings for logins. The auth method `cert` may have its own CA and client certificate."""
    method = config.auto_auth.method.config if config.auto_auth else None
    if not isinstance(method, Cert):
        return trust
    settings = trust.settings
    if method.ca_cert:
        settings = settings._replace(ca_cert=method.ca_cert)
    if method.client_cert:
        settings = settings._replace(client_cert=method.client_cert, client_key=method.client_key)
    return TlsContextCache(settings)


def _settings(config: Config, options: Options, address: str) -> Settings:
    """Return the settings from flags and environment, with the files' values for those that are not given."""
    given = options.client
    vault = config.vault
    is_tls_checked = options.is_tls_checked
    if is_tls_checked is None:
        is_tls_checked = not vault.tls_skip_verify
    return given._replace(
        address=address,
        token="",
        namespace=given.namespace or _configured_namespace(config),
        ca_cert=given.ca_cert or vault.ca_cert,
        ca_path=given.ca_path or vault.ca_path,
        client_cert=given.client_cert or vault.client_cert,
        client_key=given.client_key or vault.client_key,
        tls_server_name=given.tls_server_name or vault.tls_server_name,
        is_tls_checked=is_tls_checked,
    )


def _configured_namespace(config: Config) -> str:
    """Return the auth method's namespace, or else that of the block `vault`, with a last slash; "" for the root."""
    namespace = config.vault.namespace
    if config.auto_auth and config.auto_auth.method.namespace:
        namespace = config.auto_auth.method.namespace
    namespace = namespace.strip("/")
    return namespace + "/" if namespace else ""
