"""The ssh engine: short-lived certificates for users and hosts, and one-time passwords (`passwords.py`).

Start with `signing.py`. There, `rules.py` applies the role, and `certificates.py` encodes and signs the result.

Source: the page "SSH secrets engine (API)" of OpenBao; messages and JSON measured on a real server.
"""

from conclave.engines.ssh.issuers import IssuerOperations
from conclave.engines.ssh.passwords import PasswordOperations
from conclave.engines.ssh.roles import REPORTED_ROLES, RoleOperations
from conclave.engines.ssh.signing import SigningOperations


class Ssh(PasswordOperations, RoleOperations, IssuerOperations, SigningOperations):
    """Certificates and one-time passwords for SSH."""

    type = "ssh"
    reported = (REPORTED_ROLES,)
    importer = "conclave.engines.ssh.importing:SshImporter"
    unlisted = ("tidy/",)


__all__ = ["Ssh"]
