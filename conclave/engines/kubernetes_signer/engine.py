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
    compared = (
        Compared(
            Loss.KEY_VERSIONS,
            KEYRING,
            Keyring,
            lambda ring: [key.public for key in (ring.signing, ring.pending, *ring.retired) if key],
        ),
    )
    unlisted = ("sign",)
