"""Cryptography as a service: named keys that never leave the vault, and operations with them.

* `keyset`        the stored keys with their versions, and the rules for using each version
* `primitives`    key types, ciphers and hashes: bytes in, bytes out; `xchacha` and `signatures` likewise
* `keys`          create, read, configure, trim and delete keys
* `rotation`      new versions, on request and automatically
* `imports`       keys that were created elsewhere
* `agreement`     keys that are agreed with a peer
* `exports`       key material, in clear or wrapped
* `backups`       back up and restore keys
* `certificates`  signing requests and certificates of keys
* `crypt`         encrypt, decrypt, rewrap, data keys
* `sign`          sign, verify, hmac, hash, random
* `batches`       many items in one request, and threads for long operations

Ciphertexts and signatures have the form `vault:v<version>:<base64>`, and are compatible with other servers. Source: Vault's
page "Transit secrets engine (API)"; messages and JSON measured on a real server.
"""

from conclave.engines.transit.agreement import AgreementOperations
from conclave.engines.transit.backups import BackupOperations
from conclave.engines.transit.certificates import CertificateOperations
from conclave.engines.transit.crypt import CryptOperations
from conclave.engines.transit.exports import ExportOperations
from conclave.engines.transit.imports import ImportOperations
from conclave.engines.transit.keys import KeyOperations
from conclave.engines.transit.rotation import RotationOperations
from conclave.engines.transit.sign import SignOperations


class Transit(
    KeyOperations,
    RotationOperations,
    ImportOperations,
    AgreementOperations,
    ExportOperations,
    BackupOperations,
    CertificateOperations,
    CryptOperations,
    SignOperations,
):
    """Encryption, signatures and hashes with keys that never leave the vault."""

    type = "transit"


__all__ = ["Transit"]
