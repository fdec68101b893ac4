"""The ssh engine, assembled from its groups of operations."""

from conclave.engines.ssh.issuers import ISSUERS_PATH, IssuerOperations, Issuers
from conclave.engines.ssh.passwords import PasswordOperations
from conclave.engines.ssh.roles import REPORTED_ROLES, RoleOperations
from conclave.engines.ssh.signing import SigningOperations
from conclave.engines.ssh.upgrades import CHECKED
from conclave.sdk.engine.restores import Compared, Loss


class Ssh(PasswordOperations, RoleOperations, IssuerOperations, SigningOperations):
    """Certificates and one-time passwords for SSH."""

    type = "ssh"
    compared = (Compared(Loss.KEY_VERSIONS, ISSUERS_PATH, Issuers, lambda issuers: issuers.by_id),)
    snapshot_reads = ("config/*", "issuer*", "public_key", "roles*")
    leased = ("otp/",)
    reported = (REPORTED_ROLES, CHECKED)
    importer = "conclave.engines.ssh.importing:SshImporter"
    unlisted = ("tidy/",)


__all__ = ["Ssh"]
