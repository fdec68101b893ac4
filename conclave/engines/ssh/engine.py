"""The ssh engine, assembled from its groups of operations."""

from conclave.engines.ssh.issuers import IssuerOperations
from conclave.engines.ssh.passwords import PasswordOperations
from conclave.engines.ssh.roles import REPORTED_ROLES, RoleOperations
from conclave.engines.ssh.signing import SigningOperations
from conclave.engines.ssh.upgrades import CHECKED


class Ssh(PasswordOperations, RoleOperations, IssuerOperations, SigningOperations):
    """Certificates and one-time passwords for SSH."""

    type = "ssh"
    reported = (REPORTED_ROLES, CHECKED)
    importer = "conclave.engines.ssh.importing:SshImporter"
    unlisted = ("tidy/",)


__all__ = ["Ssh"]
