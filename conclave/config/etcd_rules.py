"""Completes `storage "etcd"` from the environment, and checks that its keys fit together. Pure."""

import re
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import structs

from conclave.config.schema import ETCD_ENVIRONMENT, EtcdStorage
from conclave.config.values import PORT_MAX, WrongValue, convert
from conclave.formats.text import variable

DEFAULT_ENDPOINT: Final = "127.0.0.1"
DEFAULT_PORT: Final = 2379
_ENDPOINT: Final = re.compile(
    r"(?:(?P<scheme>https?)://)?(?P<host>\[[0-9a-f:.]+\]|[\w.-]+)(?::(?P<port>\d{1,5}))?/?", re.IGNORECASE | re.ASCII
)


def complete_etcd(storage: EtcdStorage, environment: Mapping[str, str], warn: Callable[[str], None]) -> EtcdStorage:
    """Return the block with the variables applied, and each address as a URL with a port.

    Raises:
        WrongValue: a value is invalid, or two contradict each other.
    """
    storage = _with_variables(storage, environment)
    if storage.endpoints and storage.discovery_srv:
        raise WrongValue("give address (ETCD_ADDR) or discovery_srv (ETCD_DISCOVERY_SRV), not both")
    if storage.tls_key_file and not storage.tls_cert_file:
        raise WrongValue("tls_key_file needs tls_cert_file")
    if storage.discovery_srv_name and not storage.discovery_srv:
        warn("discovery_srv_name has no effect without discovery_srv")
    if bool(storage.username) != bool(storage.password):
        warn("username and password have no effect without each other")
        storage = structs.replace(storage, username="", password="")
    has_tls = bool(storage.tls_ca_file or storage.tls_cert_file)
    given = storage.endpoints
    if not given and not storage.discovery_srv:
        given = (DEFAULT_ENDPOINT,)
    urls = tuple(_url(text, number, has_tls) for number, text in enumerate(given, start=1))
    if has_tls and not all(url.startswith("https://") for url in urls):
        warn("tls_ca_file and tls_cert_file have no effect on an address without https://")
    return structs.replace(storage, endpoints=urls)


def _with_variables(storage: EtcdStorage, environment: Mapping[str, str]) -> EtcdStorage:
    fields = {field.encode_name: field for field in structs.fields(EtcdStorage)}
    for name, key in ETCD_ENVIRONMENT.items():
        found, value = variable(environment, name)
        if not found:
            continue
        # A variable overrides its key in the file. As in Vault, `etcd_api` is the one exception: there, the file wins.
        if key == "etcd_api" and storage.etcd_api:
            continue
        try:
            storage = structs.replace(storage, **{fields[key].name: convert(fields[key], value)})
        except WrongValue as error:
            raise WrongValue(f"{name}: {error}") from error
    return storage


def _url(text: str, number: int, has_tls: bool) -> str:
    if text.startswith("unix://") and text != "unix://":
        return text
    found = _ENDPOINT.fullmatch(text)
    if found is None or not 0 < int(found["port"] or DEFAULT_PORT) <= PORT_MAX:
        # The text is not shown, because it may contain a password.
        advice = "; a login belongs in username and password" if "@" in text else ""
        raise WrongValue(f"address: entry {number} is not a URL like https://10.0.0.1:2379{advice}")
    scheme, host, port = found.groups()
    if not scheme:
        scheme = "https" if has_tls else "http"
    return f"{scheme.lower()}://{host}:{int(port or DEFAULT_PORT)}"
