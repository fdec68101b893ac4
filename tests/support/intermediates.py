"""A root with two intermediates, and a server certificate of one of them."""

import ssl
from pathlib import Path

from tests.support.certificates import CA, LOOPBACK, issue

ROOT = issue("CN=Root", None, CA)
ISSUER, SIBLING = issue("CN=Issuer", ROOT, CA), issue("CN=Sibling", ROOT, CA)
SERVER = issue("CN=server", ISSUER, LOOPBACK)


def server_context(directory: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(SERVER.save(directory / "server.pem", ISSUER, ROOT))
    return context
