"""The kubernetes-signer engine, assembled from its groups of operations."""

from conclave.engines.kubernetes_signer.external_keys import ExternalKeyOperations
from conclave.engines.kubernetes_signer.keyring import KEYRING, Keyring
from conclave.engines.kubernetes_signer.keys import KeyOperations
from conclave.engines.kubernetes_signer.rules import RuleOperations
from conclave.engines.kubernetes_signer.signing import SignOperations
from conclave.sdk.engine.restores import Compared, Loss


class KubernetesSigner(SignOperations, ExternalKeyOperations, RuleOperations, KeyOperations):
    """Signatures for the service account tokens of a Kubernetes cluster."""

    type = "kubernetes-signer"
    # A restore compares the keyring with the snapshot's, by the public keys, and reports if keys would be lost.
    compared = (
        Compared(
            loss=Loss.KEY_VERSIONS,
            path=KEYRING,
            record_type=Keyring,
            values=lambda ring: [key.public for key in (ring.signing, ring.pending, *ring.retired) if key],
        ),
    )
    unlisted = ("sign",)  # The web interface does not offer this path.
