"""The injector's HTTP application: a mutating admission webhook, with routes for health and metrics.

Before Kubernetes' API server creates a pod, it sends the pod here in an *AdmissionReview*. If the pod's annotations ask for
an agent, the response has a JSON Patch that adds it (`pods.py`). If they are invalid, the response rejects the pod.

Source: the Kubernetes documentation, "Dynamic Admission Control".
"""

import logging
import time
from typing import Final, Literal

import msgspec
from msgspec import Struct, field
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from conclave.kubernetes.injector.annotations import Annotations, InvalidPod, Json, filled
from conclave.kubernetes.injector.pods import SpecShape, patch_for
from conclave.kubernetes.injector.settings import Settings
from conclave.telemetry import prometheus
from conclave.telemetry.metrics import Gauge, LabelledCounter, Summary

log = logging.getLogger(__name__)

BODY_BYTES_MAX: Final = 4 << 20
"""The API server accepts objects of up to 3 MiB."""
WARNINGS_MAX: Final = 20
SYSTEM_NAMESPACES: Final = frozenset({"kube-system", "kube-public"})
_METRIC: Final = "agent_injector."


class _Metadata(Struct):
    annotations: dict[str, str] | None = None


class _Pod(Struct):
    metadata: _Metadata = field(default_factory=_Metadata)
    spec: Json = {}
    status: Json = {}


class _Admission(Struct):
    uid: str = ""
    namespace: str = ""
    operation: str = "CREATE"
    object: _Pod | None = None


class _Review(Struct, rename="camel"):
    request: _Admission
    api_version: Literal["admission.k8s.io/v1", "admission.k8s.io/v1beta1"] = "admission.k8s.io/v1"


class Webhook:
    """Serves the API server's reviews of new pods."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._in_flight = Gauge(_METRIC + "request_queue_length", "Reviews in progress.")
        self._duration = Summary(_METRIC + "request_processing_duration_ms", "Duration of a review.")
        self._injected = LabelledCounter(_METRIC + "injections_by_namespace_total", "Injected pods.", "namespace")
        self._rejected = LabelledCounter(
            _METRIC + "failed_injections_by_namespace_total", "Rejected pods.", "namespace"
        )

    def application(self) -> Starlette:
        """Return the routes."""
        routes = [Route("/mutate", self._mutate, methods=["POST"]), Route("/health/ready", Response(status_code=204))]
        if self._settings.telemetry_path:
            routes.append(Route(self._settings.telemetry_path, self._metrics))
        return Starlette(routes=routes)

    def review(self, body: bytes) -> bytes:
        """Respond to an AdmissionReview.

        Raises:
            msgspec.DecodeError: the body is not the review of a pod.
        """
        review = msgspec.json.decode(body, type=_Review)
        request = review.request
        try:
            verdict = {"allowed": True, **self._changes(request)}
        except InvalidPod as error:
            self._rejected.add(request.namespace)
            log.warning("rejected a pod", extra={"namespace": request.namespace, "reason": str(error)})
            status = {"code": 400, "message": f"error validating agent configuration: {error}"}
            verdict = {"allowed": False, "status": status}
        response = {"uid": request.uid, **verdict}
        return msgspec.json.encode({"apiVersion": review.api_version, "kind": "AdmissionReview", "response": response})

    def _changes(self, request: _Admission) -> Json:
        # Returns the response's fields for a patch; none if the pod is admitted unchanged.
        pod = request.object
        if pod is None or request.operation != "CREATE":
            return {}
        phase = pod.status.get("phase") or "Pending"
        if phase != "Pending":
            return {}
        annotations = Annotations(pod.metadata.annotations or {}, self._settings.defaults)
        try:
            return self._injection(request, pod, annotations)
        except InvalidPod as error:
            # Annotations can have several prefixes. The message names each with the prefix that this pod uses.
            raise InvalidPod(annotations.respelled(str(error))) from error

    def _injection(self, request: _Admission, pod: _Pod, annotations: Annotations) -> Json:
        if not annotations.flag("agent-inject") or annotations.text("agent-inject-status") == "injected":
            return {}
        if request.namespace in SYSTEM_NAMESPACES:
            raise InvalidPod(f"cannot inject into system namespaces: {request.namespace}")
        msgspec.convert(pod.spec, SpecShape)  # This only validates the parts of the spec that `patch_for` reads.
        # The patch is bytes, so `review` encodes it as base64, which Kubernetes expects.
        patch = msgspec.json.encode(patch_for(pod.spec, annotations, self._settings.vault_cacert_bytes))
        self._injected.add(request.namespace)
        unused = annotations.unused()[:WARNINGS_MAX]  # those that nothing above has read
        warnings = [f"{name} is unknown, or has no effect on this pod" for name in unused]
        log.info("injected a pod", extra=filled({"namespace": request.namespace, "warnings": "; ".join(warnings)}))
        return filled({"patchType": "JSONPatch", "patch": patch, "warnings": warnings})

    async def _mutate(self, request: Request) -> Response:
        if request.headers.get("content-type", "").partition(";")[0].strip().lower() != "application/json":
            return PlainTextResponse("the Content-Type must be application/json", 400)
        began = time.monotonic()
        body = bytearray()
        self._in_flight.add(1)
        try:
            async for piece in request.stream():
                body += piece
                if len(body) > BODY_BYTES_MAX:
                    return PlainTextResponse(f"the body is longer than {BODY_BYTES_MAX} bytes", 413)
            return Response(self.review(bytes(body)), media_type="application/json")
        except (msgspec.DecodeError, UnicodeError, RecursionError, ClientDisconnect) as error:
            return PlainTextResponse(f"the body is not the AdmissionReview of a pod: {error}", 400)
        finally:
            self._in_flight.add(-1)
            self._duration.observe((time.monotonic() - began) * 1000)

    async def _metrics(self, _request: Request) -> Response:
        page = prometheus.prometheus([self._in_flight, self._duration, self._injected, self._rejected])
        return Response(page, media_type=prometheus.PROMETHEUS_TYPE)
