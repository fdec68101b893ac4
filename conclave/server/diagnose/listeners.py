"""The checks of `operator diagnose` for a node's addresses, and for its listeners' certificates.

Each public function is one check; `name` labels its results. A *finding* is a status with a text, which `tls` turns into a
result. A *managed* certificate is one that the node issues and renews itself (`tls_managed`).
"""

import contextlib
import os
import stat
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from ipaddress import ip_address
from itertools import pairwise
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from cryptography import x509
from msgspec import structs

from conclave.api.listener import ListenerSettings
from conclave.api.sockets.listening import remove_socket, tcp_sockets, unix_socket
from conclave.api.sockets.tls import TlsSettings, new_context, read_files
from conclave.config.addresses import join, split
from conclave.config.schema import ServerConfig
from conclave.server.diagnose.results import Result, Status
from conclave.server.early_warnings import EXPIRY_NOTICE, nearest_existing, validity_problem
from conclave.server.options import StartFailed
from conclave.server.sockets import listener_settings, managed_file, node_addresses
from conclave.system.lifecycle.tls.files import read as read_managed
from conclave.system.lifecycle.tls.issuing import is_temporary

_HTTPS_PORT: Final = 443
_IF_RUNNING: Final = "If the server is running, use -skip=listener."


def own_addresses(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check that the addresses for clients and peers can be determined."""
    try:
        where = node_addresses(config)
    except StartFailed as error:
        yield Result(name, Status.FAIL, str(error))
        return
    message = f"clients use {where.api}, other nodes {where.cluster}"
    api_host = urlsplit(where.api).hostname
    cluster_host, _ = split(where.cluster)
    wildcards = {"0.0.0.0", "::"}  # noqa: S104  (only compared, never bound)
    if api_host in wildcards or cluster_host in wildcards:
        yield Result(name, Status.WARN, message, "Set api_addr and cluster_addr to addresses that others can reach.")
    else:
        yield Result(name, Status.OK, message)


def sockets(config: ServerConfig, name: str) -> Iterator[Result]:
    """Listen on all addresses at once, for a moment."""
    wanted = listener_settings(config)
    if config.storage.has_peers:
        with contextlib.suppress(StartFailed):  # `own_addresses` reports it
            address = join(*node_addresses(config).cluster_listen)
            wanted.append(ListenerSettings(name=f"the cluster port at {address}", address=address))
    # All sockets stay open until the last one is tried, so two listeners with the same port are noticed.
    with contextlib.ExitStack() as stack:
        results = [_listen(settings, stack, name) for settings in wanted]
    yield from results


def _listen(settings: ListenerSettings, stack: contextlib.ExitStack, name: str) -> Result:
    try:
        opened = [unix_socket(settings.unix)] if settings.unix else tcp_sockets(*split(settings.address))
        if settings.unix:
            stack.callback(remove_socket, settings.unix.path)
        for each in opened:  # All are registered first, so that all are closed if a `listen` fails.
            stack.enter_context(each)
        for each in opened:
            each.listen()
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        advice = _IF_RUNNING if "in use" in reason else ""
        return Result(name, Status.FAIL, f"{settings.name}: cannot listen: {reason}", advice)
    except ValueError as error:
        return Result(name, Status.FAIL, f"{settings.name}: {error}")
    return Result(name, Status.OK, settings.name)


def tls(config: ServerConfig, name: str) -> Iterator[Result]:
    """Check the certificates and keys of each TCP listener."""
    listeners = [each for each in listener_settings(config) if each.unix is None]
    api = urlsplit(config.api_addr)
    api_port = _HTTPS_PORT if api.port is None else api.port
    for settings in listeners:
        if settings.tls is None:
            yield Result(name, Status.WARN, f"{settings.name}: TLS is disabled", "Tokens and secrets travel in clear.")
            continue
        # Only the listener behind api_addr needs a certificate for that address's host.
        is_advertised = api.scheme == "https" and api_port == split(settings.address)[1]
        try:
            check = _managed_findings if Path(settings.tls.cert_file) == managed_file(config) else _findings
            findings = list(check(settings.tls, api.hostname if is_advertised else None))
        except (OSError, ValueError, x509.DuplicateExtension) as error:
            findings = [(Status.FAIL, str(error))]
        yield from (Result(name, status, f"{settings.name}: {text}") for status, text in findings)


def _managed_findings(settings: TlsSettings, host: str | None) -> Iterator[tuple[Status, str]]:
    path = Path(settings.cert_file)
    present, _ = read_managed(path)
    if not os.access(nearest_existing(path.parent), os.W_OK):
        yield Status.FAIL, f"tls_managed needs to write in {path.parent}"
    if present is None:
        yield Status.OK, f"the server creates {path} when it starts"
    elif is_temporary(present.ca):
        yield Status.WARN, "the certificate is temporary until the node is unsealed, and `operator tls enable` has run"
    elif problem := validity_problem(present.certificate, datetime.now(UTC), EXPIRY_NOTICE):
        yield Status.WARN, f"the certificate in {path} {problem}; the node renews it once it is unsealed"
    else:
        # A managed certificate has its private key in the same file.
        yield from _findings(structs.replace(settings, key_file=settings.cert_file), host)


def _findings(settings: TlsSettings, host: str | None) -> Iterator[tuple[Status, str]]:
    files = read_files(settings)
    new_context(settings, files)  # It raises if the listener could not start with these files.
    chain = x509.load_pem_x509_certificates(files.certificates.encode())
    for certificate in chain:
        yield _validity(certificate, settings.cert_file)
    if any(lower.issuer != upper.subject for lower, upper in pairwise(chain)):
        yield Status.WARN, f"in {settings.cert_file}, each certificate must be followed by that of its issuer"
    if host and not _is_for(chain[0], host):
        yield Status.WARN, f"the certificate is not valid for {host}, the host of api_addr"
    if Path(settings.key_file).stat().st_mode & (stat.S_IROTH | stat.S_IWOTH):
        yield Status.WARN, f"every user has access to the private key {settings.key_file}"
    if files.client_authorities:
        authorities = x509.load_pem_x509_certificates(files.client_authorities.encode())
        yield from _of_authorities([_validity(each, settings.client_ca_file) for each in authorities])


def _of_authorities(findings: Sequence[tuple[Status, str]]) -> Iterator[tuple[Status, str]]:
    """Yield the problems of a bundle; an expired CA is only a warning while another one works."""
    all_fail = all(status is Status.FAIL for status, _ in findings)
    for status, text in findings:
        if status is not Status.OK:
            yield (Status.FAIL if all_fail else Status.WARN), text


def _validity(certificate: x509.Certificate, file: str) -> tuple[Status, str]:
    now = datetime.now(UTC)
    start = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    named = f"the certificate {certificate.subject.rfc4514_string()!r} in {file}"
    if problem := validity_problem(certificate, now, EXPIRY_NOTICE):
        is_valid_now = start <= now <= end  # Then the problem is only that it expires soon.
        status = Status.WARN if is_valid_now else Status.FAIL
        return status, f"{named} {problem}"
    return Status.OK, f"{named} is valid until {end:%Y-%m-%d}"


def _is_for(certificate: x509.Certificate, host: str) -> bool:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return False
    try:
        return ip_address(host) in names.get_values_for_type(x509.IPAddress)
    except ValueError:  # The host is a name, not an IP address.
        _, _, parent_domain = host.partition(".")
        fitting = {host, f"*.{parent_domain}"}
        return any(name.lower() in fitting for name in names.get_values_for_type(x509.DNSName))
