"""The `connection_url` of a PostgreSQL connection, with templates. `formats/network/libpq.py` has its syntax.

    postgresql://{{username}}:{{password}}@db1:5432,db2:5433/shop?sslmode=verify-full
    host=db1,db2 port=5432,5433 user={{username}} password={{password}} dbname=shop

As in libpq, the node's environment variables, such as PGHOST, and its files supply missing parameters. In the code, `written`
has the parameters of the address itself, and `given` has them together with these defaults.

* Without `sslmode`, the mode is `verify-full` unless all hosts are local. The node's variables do not change that. Imported
  connections and those of earlier releases lack `defaults_to_tls`, and so do not get this default.
* The fields `tls_ca` and `tls_certificate` make TLS mandatory.
* A connection in a namespace is *confined*: it uses no file, socket or variable of the node.
* Some checks apply only while a connection is being written (`is_new`), so that stored connections keep working.
* Messages never quote the address, because any part of a malformed one may be a password.
"""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote

from msgspec import structs

from conclave.sdk import InvalidRequest
from conclave.sdk.databases import Settings
from conclave.sdk.databases.tls import certificates_of, key_of
from conclave.sdk.formats import Tls, clean_value, libpq

_TEMPLATE: Final = re.compile(r"\{\{(username|password)\}\}")


def address_of(settings: Settings, password: str) -> libpq.Address:
    """Return the hosts, TLS settings and parameters for a login with this password.

    Raises:
        InvalidRequest: the address is malformed, or requests an unsupported feature.
    """
    text = clean_value(str(settings.details.get("connection_url") or ""))
    if not text:
        raise InvalidRequest("connection_url cannot be empty")
    try:
        return _address(text, settings, password)
    except libpq.AddressError as error:
        raise InvalidRequest(str(error)) from None


def _address(text: str, settings: Settings, password: str) -> libpq.Address:
    details = settings.details
    written = _parameters(text, settings, password)
    given = written if settings.is_confined else libpq.with_defaults(written)
    hosts = given.get("host", "").split(",")
    if settings.is_new and len(hosts) > 1 and not all(hosts):  # The driver would use PGHOST, which need not be local.
        raise InvalidRequest("connection_url has an empty entry in its list of hosts")
    # `libpq.address` raises a weaker mode to `least_mode`, except for `sslmode=disable`. Only that leaves `tls` None.
    least_mode = _least_mode(details)
    address = libpq.address(given, least_mode)
    # An address is exposed if a host that is not local could get the password without proving its name.
    if settings.defaults_to_tls and "sslmode" not in written and libpq.is_exposed(address):
        address = libpq.address(given | {"sslmode": "verify-full"})
    if address.tls is not None:
        address = structs.replace(address, tls=_with_fields(address.tls, details))
    elif settings.is_new and libpq.required_mode(given, least_mode) != "disable":
        # `required_mode` makes no exception for `disable`, so it shows the conflict. A stored connection stays without TLS.
        raise InvalidRequest("connection_url has sslmode=disable, but another parameter or field requires TLS")
    return address


def _parameters(text: str, settings: Settings, password: str) -> dict[str, str]:
    """Return the parameters of an address with their templates filled, and without the node's defaults."""
    values = {"username": settings.username, "password": password}
    if libpq.is_url(text) and settings.details.get("disable_escaping"):  # the operator has escaped them
        values = {name: unquote(value) for name, value in values.items()}
    written = {
        name: _TEMPLATE.sub(lambda found: values[found[1]], value)
        for name, value in libpq.parse(text, has_templates=True).items()
    }
    if settings.is_static:  # This tests the login of a static role, so it replaces any login that the address has.
        written |= {"user": settings.username, "password": password}
    if settings.is_confined:
        _check_confined(written, has_certificate=bool(settings.details.get("tls_certificate")))
        user = written.get("user") or settings.username  # The driver would use the node's PGUSER and PGDATABASE.
        written |= {"user": user, "dbname": written.get("dbname") or user}
    return written


def _least_mode(details: dict[str, Any]) -> str:
    """Return the weakest `sslmode` that the fields allow."""
    if details.get("tls_ca"):
        return "verify-ca"
    if details.get("tls_certificate"):
        return "require"
    return "disable"


def _check_confined(written: Mapping[str, str], *, has_certificate: bool) -> None:
    # "sslrootcert=system" names no file: it selects the system's CAs.
    named = sorted(
        name for name in libpq.OF_FILES & written.keys() if (name, written[name]) != ("sslrootcert", "system")
    )
    if named:
        raise InvalidRequest(f"in a namespace, connection_url cannot name files of the node: remove {', '.join(named)}")
    if any(not host or "/" in host for host in written.get("host", "").split(",")):
        raise InvalidRequest("in a namespace, connection_url must name a host, not a Unix socket")
    if "password" not in written and not has_certificate:
        raise InvalidRequest("in a namespace, a connection needs a password")


def _with_fields(tls: Tls, details: dict[str, Any]) -> Tls:
    """Return the TLS settings, with the connection's fields for the CA, certificate and key overriding the address."""
    certificate = certificates_of(details, "tls_certificate")
    key = key_of(details, "private_key")
    has_certificate = certificate is not None
    has_key = key is not None
    if has_certificate != has_key:
        raise InvalidRequest("both tls_certificate and private_key are required")
    return tls._replace(
        authorities=certificates_of(details, "tls_ca") or tls.authorities,
        certificate=certificate or tls.certificate,
        key=key or tls.key,
    )
