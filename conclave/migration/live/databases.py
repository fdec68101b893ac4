"""Copies the database engine's connections and roles from a running Vault or OpenBao (the source) to Conclave (the target).

Conclave gives a new connection or role safer defaults than Vault does, such as verified TLS. The target cannot tell a copy
from a new object, and a database without TLS would stop working. So a copy spells out the source's defaults, for example
`sslmode=prefer`. It then works as before, and `conclave report` lists it as unsafe.

A connection is *exposed* if its password can leave the machine without verified TLS (`sdk/connectors/default_tls.py`).
"""

import re
from typing import Final
from urllib.parse import unquote

from msgspec import structs

from conclave.copying.outcome import Outcome
from conclave.copying.remote import Remote
from conclave.engines.database.exposure import AUTHENTICATION
from conclave.engines.database.plugins import plugin_or_base
from conclave.engines.database.records import Connection
from conclave.engines.database.shown_address import shown_address, with_parameter
from conclave.migration.live.kinds import Fields
from conclave.sdk import RequestError
from conclave.sdk.databases import Plugin, Settings
from conclave.sdk.databases.statements import has_statements

_TLS_IN_VAULT: Final = {"postgresql": "sslmode=prefer", "mysql": "tls=false", "mongodb": "tls=false"}
"""The parameter of an address that spells out Vault's default for TLS, by the first word of a plugin's name."""
_ENCODED_KEYWORDS: Final = re.compile(r"\w++(?:%20)*+=\S*+")
"""Vault and OpenBao show an address like "host=db user=app" with percent-encoding."""


def read_connection(remote: Remote, path: str) -> Fields | None:
    """Return a connection with the fields of a write."""
    connection = remote.fields(path)
    if connection is None:
        return None
    details: Fields = connection.pop("connection_details", None) or {}
    if _ENCODED_KEYWORDS.fullmatch(address := str(details.get("connection_url"))):
        details["connection_url"] = shown_address(unquote(address))
    # `verify_connection` only says whether a write logs in first, so it is no setting to copy.
    return details | connection | {"verify_connection": None}


def prepare_connection(connection: Fields, outcome: Outcome) -> None:
    """Add the settings for which Conclave has other defaults."""
    plugin = _plugin_of(connection)
    name = str(connection.get("plugin_name"))
    if AUTHENTICATION in (plugin.connection_fields or ()) and not connection.get(AUTHENTICATION):
        connection[AUTHENTICATION] = "password"  # Conclave's default is to send SCRAM verifiers instead.
    # These settings are only inspected, and never log in. So any password will do.
    settings = Settings(name, dict(connection), username=connection.get("username") or "", passwords=("password",))
    if not _is_exposed(plugin, settings):
        return
    parameter = _TLS_IN_VAULT.get(name.partition("-")[0])
    if "tls" in plugin.tls_fields:
        connection.setdefault("tls", False)
    elif parameter and not _is_exposed(plugin, structs.replace(settings, defaults_to_tls=True)):
        # Conclave's default would turn TLS on, so the address does not choose a mode itself yet.
        connection["connection_url"] = with_parameter(connection["connection_url"], parameter)
    outcome.note(
        "It is copied without verified TLS.", "`conclave report -kind=unsafe` has the command that requires it."
    )


def read_role(remote: Remote, path: str) -> Fields | None:
    """Return a role. One without statements gets those that Vault supplies for its database."""
    role = remote.fields(path)
    if role and not has_statements(role.get("creation_statements") or []):
        connection = remote.fields(f"{path.rpartition('/roles/')[0]}/config/{role.get('db_name')}")
        if statements := _plugin_of(connection or {}).unsafe_creation:
            role["creation_statements"] = statements
    return role


def _plugin_of(connection: Fields) -> type[Plugin]:
    return plugin_or_base(Connection(str(connection.get("plugin_name")), {}))


def _is_exposed(plugin: type[Plugin], settings: Settings) -> bool:
    try:
        return bool(plugin.securing_fields(settings))
    except RequestError:  # The target rejects it, too, and that is reported.
        return False
