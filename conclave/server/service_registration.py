"""`service_registration "kubernetes"`: shows a node's state in the labels of its pod, which Services select.

One task compares the labels with the node's state, and corrects them. Nothing else waits for it, so a slow API server never
delays an election. The active node also clears `vault-active` on the other pods of its StatefulSet, because a dead leader
cannot.

A node's *condition* is one word for its state, such as "active", "standby" or "sealed". The *active Service* is the one that
selects the pod with `vault-active`. A node that stops calls `freeze`, hands its leadership over, and then calls `linger` and
`stop`.

Source: Vault's documentation, "Kubernetes service registration".
"""

import asyncio
import logging
import re
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

import conclave
from conclave.config.schema import ConsulRegistration, KubernetesRegistration
from conclave.formats.text import variable
from conclave.sdk.connectors.kubernetes_client import Metadata, Object, OwnCluster, object_path, pod_address
from conclave.sdk.errors import RequestError

log = logging.getLogger(__name__)

ACTIVE: Final = "vault-active"
POLL_SECONDS: Final = 0.1
"""How often the node's own state is checked."""
CHECK_SECONDS: Final = 15.0
"""How often the labels are read without a change of state. This repairs a late patch, or one from a deposed leader."""
RETRY_SECONDS: Final = 2.0
LINGER_SECONDS: Final = 2.0
"""How long a stopping leader serves after the handover, so that the active Service can move to its successor."""
LAST_PATCH_SECONDS_MAX: Final = 1.0


class _Pods(Struct):
    items: list[Object]


def labels_for(condition: str) -> dict[str, str]:
    """Return the labels for a node's condition (`Status.condition`)."""
    flags = {
        ACTIVE: condition == "active",
        "vault-initialized": condition != "uninitialized",
        "vault-sealed": condition in {"uninitialized", "sealed", "removed"},
        "vault-perf-standby": False,
    }
    if condition == "unavailable":
        # A node that cannot use its external store may not know these two. The pod keeps the values that it has.
        del flags["vault-initialized"], flags["vault-sealed"]
    version = re.sub(r"[^\w.-]", "-", conclave.SERVED_VERSION)
    return {name: str(flag).lower() for name, flag in flags.items()} | {"vault-version": version}


class PodLabels:
    """Keeps the labels of this node's pod up to date.

    Args:
        config: the block of the configuration.
        environment: of the process.
        condition: returns the node's condition.
    """

    def __init__(
        self,
        config: KubernetesRegistration | ConsulRegistration,
        environment: Mapping[str, str],
        condition: Callable[[], str],
    ) -> None:
        self._config = config
        self._namespace = self._name = ""
        if isinstance(config, KubernetesRegistration):
            _, namespace = variable(environment, "BAO_K8S_NAMESPACE", "VAULT_K8S_NAMESPACE")
            _, pod_name = variable(environment, "BAO_K8S_POD_NAME", "VAULT_K8S_POD_NAME")
            self._namespace = namespace or config.namespace
            self._name = pod_name or config.pod_name
        self._condition = condition
        self._cluster = OwnCluster()
        self._task: asyncio.Task[None] | None = None
        self._is_following = True  # False ends the task
        self._failure = ""  # why the last update of the labels has failed; empty if it succeeded

    def start(self) -> None:
        """Start to follow the node's state, or log why that is impossible."""
        if obstacle := self._obstacle():
            log.warning("service_registration has no effect", extra={"reason": obstacle})
        else:
            self._task = asyncio.create_task(self._follow(), name="service registration")

    async def freeze(self) -> None:
        """Stop updating the labels if this node leads, before its last handover.

        The pod then keeps `vault-active` during the handover, so that the active Service is never empty.
        """
        if self._condition() == "active":
            self._is_following = False

    async def linger(self) -> None:
        """Give the active Service time to move after that handover."""
        was_leader = self._task is not None and not self._is_following  # see `freeze`
        if was_leader and self._condition() != "active":
            await asyncio.sleep(LINGER_SECONDS)

    async def stop(self) -> None:
        """Mark the pod as sealed, within `LAST_PATCH_SECONDS_MAX`."""
        if self._task is None:
            return
        self._is_following = False
        last = "uninitialized" if self._condition() == "uninitialized" else "sealed"
        try:
            async with asyncio.timeout(LAST_PATCH_SECONDS_MAX):
                await self._task  # a patch in flight must not overtake the last one
                await self._show(last)
        except TimeoutError:
            self._note("the API server did not respond in time")
        await self._cluster.aclose()
        self._task = None

    def _obstacle(self) -> str:
        if isinstance(self._config, ConsulRegistration):
            return "nodes do not register in Consul; probe sys/health instead"
        if not pod_address():
            return "this process does not run in a pod"
        if not (self._namespace and self._name):
            return "set namespace and pod_name, or VAULT_K8S_NAMESPACE and VAULT_K8S_POD_NAME"
        return ""

    async def _follow(self) -> None:
        clock = asyncio.get_running_loop().time
        shown = ""
        due = 0.0
        while self._is_following:
            if self._condition() != shown or clock() >= due:
                shown = self._condition()
                await self._show(shown)
                due = clock() + (RETRY_SECONDS if self._failure else CHECK_SECONDS)
            await asyncio.sleep(POLL_SECONDS)

    async def _show(self, condition: str) -> None:
        try:
            own = await self._cluster.read(object_path(self._namespace, "pods", self._name), Object)
            if condition == "active" and self._condition() != "active":
                return  # leadership has ended during the request
            await self._label(own.metadata, labels_for(condition))
            if condition == "active":
                await self._clear_other_leaders()
        except RequestError as error:
            self._note(str(error))
        else:
            self._note("")

    async def _clear_other_leaders(self) -> None:
        stateful_set, _, ordinal = self._name.rpartition("-")
        if not ordinal.isdecimal():  # The pods of a StatefulSet have names such as "vault-0".
            return
        found = await self._cluster.read(f"{object_path(self._namespace, 'pods')}?labelSelector={ACTIVE}%3Dtrue", _Pods)
        for pod in found.items:
            is_member = re.fullmatch(rf"{re.escape(stateful_set)}-\d+", pod.metadata.name)
            if is_member and pod.metadata.name != self._name and self._condition() == "active":
                await self._label(pod.metadata, {ACTIVE: "false"})

    async def _label(self, pod: Metadata, labels: dict[str, str]) -> None:
        if labels.items() <= pod.labels.items():
            return
        path = object_path(self._namespace, "pods", pod.name)
        if pod.labels:
            await self._cluster.patch(path, {f"/metadata/labels/{name}": value for name, value in labels.items()})
        else:  # A JSON patch cannot add a member to an object that does not exist.
            await self._cluster.patch(path, {"/metadata/labels": labels})

    def _note(self, failure: str) -> None:
        """Log a failure once, and its end."""
        if failure and failure != self._failure:
            log.warning("cannot set the pod's labels", extra={"reason": failure})
        elif self._failure and not failure:
            log.info("the pod's labels are up to date again")
        self._failure = failure
