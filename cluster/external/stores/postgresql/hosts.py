"""Finds the writable primary among the hosts of a connection URL, and logs in.

Hosts are tried in order, beginning with the one that worked last. A slow host delays the next one only briefly, and the first
usable connection wins (`racing.py`). A host on which a call has failed is tried last: it may be a deposed primary.
"""

import asyncio
import logging
import ssl
from typing import Final

import asyncpg

from conclave.cluster.external.stores.postgresql import failures
from conclave.cluster.external.stores.postgresql.session import Session
from conclave.cluster.external.stores.postgresql.table import Table
from conclave.cluster.external.stores.racing import Race
from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured
from conclave.formats.client_tls import TlsError, tls_context
from conclave.formats.network import libpq
from conclave.formats.text import clean_value

log = logging.getLogger(__name__)

AFTER_REJECTION_SECONDS: Final = 2.0
"""How long silent hosts may delay the report that another one has rejected the credentials."""
_VARIABLES: Final = libpq.VARIABLES | {
    "application_name": "PGAPPNAME",
    "channel_binding": "PGCHANNELBINDING",
    "connect_timeout": "PGCONNECT_TIMEOUT",
    "gssencmode": "PGGSSENCMODE",
    "options": "PGOPTIONS",
    "sslpassword": "PGSSLPASSWORD",
    "sslsni": "PGSSLSNI",
}


def address_of(url: str) -> libpq.Address:
    """Return how to connect, by a URL and the variables of this process.

    Raises:
        StoreMisconfigured: they are malformed, contradictory or unsupported.
    """
    try:
        written = libpq.parse(clean_value(url))
        given = libpq.with_defaults(written, _VARIABLES)
        address = libpq.address(given)
    except libpq.AddressError as error:
        raise StoreMisconfigured(str(error)) from None
    if given.get("service"):  # `with_defaults` empties it once it has found the service's section.
        raise StoreMisconfigured("the service of connection_url or PGSERVICE is not in the service file")
    if not written and not given.keys() & {"host", "dbname"}:
        raise StoreMisconfigured("connection_url is missing; set it, VAULT_PG_CONNECTION_URL, or PGHOST")
    if given.get("target_session_attrs") in ("read-only", "standby"):
        raise StoreMisconfigured("target_session_attrs asks for a standby, but only the primary can be used")
    if address.tls is None and libpq.required_mode(given) != "disable":
        raise StoreMisconfigured("connection_url has sslmode=disable, but another parameter requires TLS")
    if not given.get("sslmode") and libpq.is_exposed(address):
        raise StoreMisconfigured(
            "connection_url needs sslmode for another host: verify-full, or prefer or disable if any server on the "
            "network may get the password"
        )
    return address


class Hosts:
    """The hosts of one database. Each is known by its position in the URL."""

    def __init__(self, address: libpq.Address, table: Table) -> None:
        self._address = address
        self._table = table
        self._order = list(range(len(address.hosts)))
        self._last_logged_host: int | None = None
        self._context: ssl.SSLContext | None = None

    @property
    def preferred(self) -> int:
        """The host that is tried first."""
        return self._order[0]

    def try_last(self, host: int) -> None:
        """Prefer all other hosts."""
        # False sorts first, so this host moves to the end, and the others keep their order.
        self._order.sort(key=lambda each: each == host)

    async def connect(self) -> Session:
        """Return a new connection to the primary.

        Raises:
            StoreMisconfigured: no host is usable, and one has rejected the credentials or settings.
            StoreError: no host is usable.
        """
        await self._load_tls()
        race = Race(
            self._attempt,
            _close,
            passed_over=(StoreError,),
            combine=lambda errors: failures.combined(errors, len(self._order)),
            after_rejection_seconds=AFTER_REJECTION_SECONDS,
        )
        session = await race.run(tuple(self._order))
        self._order.sort(key=lambda each: each != session.host)  # This moves the winner to the front.
        if session.host != self._last_logged_host:
            self._last_logged_host = session.host
            host, port = self._address.hosts[session.host]
            log.info("connected to PostgreSQL", extra={"host": host or "localhost", "port": port})
        return session

    async def _attempt(self, host: int) -> Session:
        try:
            async with asyncio.timeout(self._address.connect_seconds or None):
                connection = await self._log_in(host)
            try:
                table_name = await self._table.open(connection)  # It also checks that the server is a writable primary.
                return Session(connection, host, table_name)
            except BaseException:
                connection.terminate()
                raise
        except StoreError:
            raise
        except Exception as error:  # noqa: BLE001  # asyncpg's errors have no common base, and their texts name the user
            raise failures.explain(error) from None

    async def _log_in(self, host: int) -> asyncpg.Connection:
        """Log in with TLS or without it. If `sslmode` allows both, as "prefer" does, they are tried in turn."""
        errors = []
        for uses_tls in self._address.uses_tls:
            try:
                return await self._open(host, uses_tls=uses_tls)
            except (OSError, asyncpg.PostgresError) as error:
                errors.append(error)
                if not failures.may_depend_on_tls(error):
                    break
        # Report the last error. That the server has no TLS is only reported if no attempt has failed for another reason.
        other_errors = [each for each in errors if not failures.lacks_tls(each)]
        raise failures.explain_login(other_errors[-1] if other_errors else errors[0])

    async def _open(self, host: int, *, uses_tls: bool) -> asyncpg.Connection:
        name, port = self._address.hosts[host]
        given = self._address.parameters
        return await asyncpg.connect(
            host=name,
            port=port,
            user=given.get("user"),
            password=given.get("password"),
            passfile=given.get("passfile"),
            database=given.get("dbname"),
            ssl=self._context if uses_tls else False,
            direct_tls=uses_tls and given.get("sslnegotiation") == "direct",
            server_settings={"application_name": "conclave"} | self._address.server_settings,
            target_session_attrs="any",  # `Table.open` asks the server itself, which also works through a pooler.
            krbsrvname=given.get("krbsrvname"),
            gsslib=given.get("gsslib"),
            statement_cache_size=0,  # `Session` prepares its statements itself, so that the server keeps none.
        )

    async def _load_tls(self) -> None:
        tls = self._address.tls
        if tls is not None and (self._context is None or tls.has_files):  # The files may have been renewed.
            try:
                self._context = await asyncio.to_thread(tls_context, tls)
            except TlsError as error:
                raise StoreMisconfigured(str(error)) from None


async def _close(session: Session) -> None:
    session.close()
