"""The transit engine, assembled from its groups of operations."""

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
    """Encryption, signatures and hashes with keys that never leave the server."""

    type = "transit"
    unlisted = ("restore/",)
    importer = "conclave.engines.transit.importing:TransitImporter"


__all__ = ["Transit"]
