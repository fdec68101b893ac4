"""SSH without permanent keys: short-lived certificates for users and hosts, and one-time passwords.

* `keys`          reads and generates keys
* `certificates`  OpenSSH's certificate format, and its signatures
* `issuers`       the certificate authorities of a mount
* `roles`         roles of both types
* `rules`         the content of a certificate, decided by role and request
* `signing`       sign and issue
* `passwords`     one-time passwords

Source: the page "SSH secrets engine (API)" of OpenBao; messages and JSON measured on a real server.
"""

from conclave.engines.ssh.issuers import IssuerOperations
from conclave.engines.ssh.passwords import PasswordOperations
from conclave.engines.ssh.roles import RoleOperations
from conclave.engines.ssh.signing import SigningOperations


class Ssh(PasswordOperations, RoleOperations, IssuerOperations, SigningOperations):
    """Certificates and one-time passwords for SSH."""

    type = "ssh"


__all__ = ["Ssh"]
