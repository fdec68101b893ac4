"""Pods with annotations, and their reviews."""

import base64
import json

import jsonpatch

from tests.kubernetes.api_server import NAMESPACE, Json

TOKEN_MOUNT = {
    "name": "kube-api-access",
    "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount",
    "readOnly": True,
}
TOKEN_VOLUME = {"name": "kube-api-access", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}


def annotated_pod(annotations: dict[str, str] | None = None, **spec: object) -> Json:
    notes = {"agent-inject": "true", "role": "app", **(annotations or {})}
    app = {"name": "app", "image": "app", "volumeMounts": [TOKEN_MOUNT]}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "app", "annotations": {f"vault.hashicorp.com/{key}": text for key, text in notes.items()}},
        "spec": {"serviceAccountName": "app", "containers": [app], "volumes": [TOKEN_VOLUME], **spec},
    }


def review_of(pod: Json, namespace: str = NAMESPACE) -> Json:
    request = {"uid": "1234", "namespace": namespace, "operation": "CREATE", "object": pod}
    return {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request}


def patched(pod: Json, response: Json) -> Json:
    assert response["allowed"], response
    return dict(jsonpatch.apply_patch(pod, json.loads(base64.b64decode(response["patch"]))))
