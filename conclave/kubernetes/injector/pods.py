"""The patch that gives a pod its agent: volumes, mounts, containers and the status annotation.

The *agent* logs in for the pod, and writes its secrets to volumes in memory, which the pod's own containers also mount. It
runs as an init container before the application, as a sidecar beside it, or both (`containers.py`). The pod's annotations,
here called `notes`, configure it. A *mount* in this file is a container's `volumeMount`.

The pod stays plain JSON, so fields of newer Kubernetes versions pass through unchanged. Injecting twice gives the same pod.
"""

from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.kubernetes.injector.agent_config import (
    CACHE_DIRECTORY,
    HOME,
    secret_names,
    secrets_directory,
    shares_cache,
)
from conclave.kubernetes.injector.annotations import WORKLOAD_IDENTITIES, Annotations, InvalidPod, Json, invalid
from conclave.kubernetes.injector.containers import CONFIG_DIRECTORY, INIT, SIDECAR, Agent, init_container, sidecar

PROJECTED_DIRECTORY: Final = "/var/run/secrets/vault.hashicorp.com/serviceaccount"
CONTAINERS_MAX: Final = 200
"""Each container gets each mount, so this bounds the size of a patch."""
_VOLUME_ANNOTATION: Final = "agent-service-account-token-volume-name"
_MEMORY: Final = {"emptyDir": {"medium": "Memory"}}
# The config maps and secrets that an annotation can name, for the agent to read.
_GIVEN_VOLUMES: Final = (  # annotation, volume, directory, kind of source, key of its name
    ("agent-configmap", "vault-config", CONFIG_DIRECTORY, "configMap", "name"),
    ("agent-extra-secret", "extra-secrets", "/vault/custom", "secret", "secretName"),
    ("tls-secret", "vault-tls-secrets", "/vault/tls", "secret", "secretName"),
)


class _Named(Struct, rename="camel"):
    name: str


class _Mount(_Named):
    mount_path: str


class _Container(_Named):
    volume_mounts: tuple[_Mount, ...] = ()
    env: tuple[_Named, ...] = ()
    security_context: Json = {}


class _Projection(Struct):
    sources: list[dict[str, Json]] | None = None


class _Volume(_Named):
    projected: _Projection | None = None


class SpecShape(Struct, rename="camel"):
    """The parts of a pod's spec that `patch_for` reads, to check a request against."""

    containers: Annotated[list[_Container], Meta(min_length=1)]
    init_containers: tuple[_Container, ...] = ()
    volumes: tuple[_Volume, ...] = ()
    security_context: Json = {}


def patch_for(spec: Json, notes: Annotations, authority_pem: str) -> list[Json]:
    """Return the operations (RFC 6902) for a pod with this spec.

    Raises:
        InvalidPod: an annotation is invalid, or does not fit the pod.
    """
    spec = _without_agents(spec, notes)
    if len(spec["containers"]) + len(spec["initContainers"]) > CONTAINERS_MAX:
        raise InvalidPod(f"a pod with an agent can have at most {CONTAINERS_MAX} containers")
    secret_mounts = _secret_mounts(notes)
    volumes, private_mounts = _private_volumes(notes)
    token_mounts, token_file = _token(spec, notes)
    agent_mounts = _one_for_each_path([*token_mounts, *secret_mounts, *private_mounts, *_copied_mounts(spec, notes)])
    agent_inits, agent_containers = _agent_containers(Agent(notes, spec, agent_mounts, token_file, authority_pem))

    # All init containers get the secrets. An annotation can choose among the ordinary containers.
    chosen = _named_containers(spec, notes, "agent-inject-containers") or spec["containers"]
    pod_inits = [_with_mounts(each, secret_mounts) for each in spec["initContainers"]]
    # `containers.py` mounts the first two volumes as the home directories of the agent's containers.
    in_memory = ["home-init", "home-sidecar", *(mount["name"] for mount in secret_mounts)]
    volumes += [{"name": name, **_MEMORY} for name in in_memory]
    changes: Json = {"volumes": _with_volumes(spec.get("volumes", []), volumes)}
    if notes.flag("agent-init-first"):
        changes["initContainers"] = agent_inits + pod_inits
    else:
        changes["initContainers"] = pod_inits + agent_inits
    pod_containers = [_with_mounts(each, secret_mounts) if each in chosen else each for each in spec["containers"]]
    changes["containers"] = pod_containers + agent_containers
    if notes.flag("agent-share-process-namespace"):
        if spec.get("shareProcessNamespace") is False:
            raise invalid("agent-share-process-namespace", "false in a pod with shareProcessNamespace: false")
        changes["shareProcessNamespace"] = True
    return _as_operations(changes, notes)


def _as_operations(changes: Json, notes: Annotations) -> list[Json]:
    """Return the operations that set these fields of the spec, and the status annotation."""
    values = {f"/spec/{key}": value for key, value in changes.items()}
    prefix = notes.prefix_of("agent-inject-status").replace("/", "~1")  # the escape of a JSON Pointer (RFC 6901)
    values[f"/metadata/annotations/{prefix}agent-inject-status"] = "injected"
    return [{"op": "add", "path": path, "value": value} for path, value in values.items()]


def _without_agents(spec: Json, notes: Annotations) -> Json:
    """Remove the containers of an earlier injection."""
    containers = spec.get("containers", [])
    inits = spec.get("initContainers", [])
    pod_containers = [each for each in containers if each["name"] not in {INIT, SIDECAR}]
    pod_inits = [each for each in inits if each["name"] not in {INIT, SIDECAR}]
    has_agent_names = pod_containers != containers or pod_inits != inits
    # Without the status annotation, no injection has happened, so the pod's author has chosen these names.
    misuses_names = has_agent_names and not notes.text("agent-inject-status")
    if not pod_containers or misuses_names:
        raise InvalidPod(f"the container names {INIT} and {SIDECAR} are reserved for the agent")
    return spec | {"containers": pod_containers, "initContainers": pod_inits}


def _agent_containers(agent: Agent) -> tuple[list[Json], list[Json]]:
    """Return the new init containers, and the new ordinary ones."""
    inits = [init_container(agent)] if agent.notes.flag("agent-pre-populate") else []
    sidecars = [] if agent.notes.flag("agent-pre-populate-only") else [sidecar(agent)]
    if not inits and not sidecars:
        raise invalid("agent-pre-populate", "true with agent-pre-populate-only")
    if agent.notes.flag("agent-native-sidecar"):  # Kubernetes lists a native sidecar among the init containers.
        return inits + sidecars, []
    return inits, sidecars


def _secret_mounts(notes: Annotations) -> list[Json]:
    common = secrets_directory(notes)
    others = sorted({secrets_directory(notes, name) for name in secret_names(notes)} - {common})
    return [
        {"name": "vault-secrets", "mountPath": common},
        *(
            {"name": f"vault-secrets-custom-{number}", "mountPath": directory}
            for number, directory in enumerate(others)
        ),
    ]


def _private_volumes(notes: Annotations) -> tuple[list[Json], list[Json]]:
    """Return the volumes that only the agent sees, and their mounts."""
    volumes: list[Json] = []
    mounts: list[Json] = []
    for annotation, name, directory, kind, key in _GIVEN_VOLUMES:
        if source := notes.text(annotation):
            volumes.append({"name": name, kind: {key: source}})
            mounts.append({"name": name, "mountPath": directory, "readOnly": True})
    if shares_cache(notes):
        volumes.append({"name": "vault-agent-cache", **_MEMORY})
        mounts.append({"name": "vault-agent-cache", "mountPath": CACHE_DIRECTORY})
    return volumes, mounts


def _token(spec: Json, notes: Annotations) -> tuple[list[Json], str]:
    """Return the mounts that the agent needs to log in as the pod, and the path of the service account token, or ""."""
    mounts = _mounts_of(spec["containers"])
    # A cloud's own webhook gives its credentials only to the pod's containers. `identity.mounts` is a part of their path.
    cloud_mounts = {
        kind: [each for each in mounts if identity.mounts in each["mountPath"]]
        for kind, identity in WORKLOAD_IDENTITIES.items()
    }
    if volume_name := notes.text(_VOLUME_ANNOTATION):
        file_name = _token_name(_token_volume(spec, volume_name))
        candidates = [each for each in mounts if each["name"] == volume_name and not each.get("subPath")]
        if not candidates:
            candidates = [{"name": volume_name, "mountPath": PROJECTED_DIRECTORY, "readOnly": True}]
    else:
        # This is the token that Kubernetes mounts by default. The path of AWS's token also has "serviceaccount" in it.
        file_name = "token"
        candidates = [
            each for each in mounts if "serviceaccount" in each["mountPath"] and each not in cloud_mounts["aws"]
        ]
    login_mounts = cloud_mounts.get(notes.text("auth-type"), [])
    if not candidates:
        return login_mounts, ""
    token_mount = candidates[0]
    directory = token_mount["mountPath"].rstrip("/")
    return [token_mount, *login_mounts], f"{directory}/{file_name}"


def _token_volume(spec: Json, name: str) -> Json:
    volumes: Iterable[Json] = spec.get("volumes", ())
    for volume in volumes:
        if volume["name"] == name:
            return volume
    raise invalid(_VOLUME_ANNOTATION, "the name of one of the pod's volumes")


def _token_name(volume: Json) -> str:
    # A projected volume chooses the file name of its token.
    sources = (volume.get("projected") or {}).get("sources") or ()
    return next((each["serviceAccountToken"].get("path") for each in sources if "serviceAccountToken" in each), "token")


def _copied_mounts(spec: Json, notes: Annotations) -> list[Json]:
    # The agent gets the mounts of the named containers, except for tokens and a mount at its own home directory.
    mounts = _mounts_of(_named_containers(spec, notes, "agent-copy-volume-mounts"))
    return [each for each in mounts if "serviceaccount" not in each["mountPath"] and each["mountPath"] != HOME]


def _named_containers(spec: Json, notes: Annotations, annotation: str) -> list[Json]:
    names = set(notes.words(annotation))
    found = [each for each in spec["containers"] + spec["initContainers"] if each["name"] in names]
    if names and not found:
        raise invalid(annotation, "the name of one of the pod's containers")
    return found


def _mounts_of(containers: Iterable[Json]) -> list[Json]:
    return [mount for container in containers for mount in container.get("volumeMounts", ())]


def _one_for_each_path(mounts: Iterable[Json]) -> list[Json]:
    by_path: dict[str, Json] = {}
    for mount in mounts:
        by_path.setdefault(mount["mountPath"], mount)
    return list(by_path.values())


def _with_mounts(container: Json, mounts: list[Json]) -> Json:
    existing = _mounts_of([container])
    volume_by_path = {each["mountPath"].rstrip("/"): each["name"] for each in existing}
    added = []
    for mount in mounts:
        path = mount["mountPath"]
        if path not in volume_by_path:
            added.append(mount)
        elif volume_by_path[path] != mount["name"]:
            raise InvalidPod(f"the container {container['name']} has another volume at {path}")
    return container | {"volumeMounts": existing + added}


def _with_volumes(pod_volumes: list[Json], added: list[Json]) -> list[Json]:
    """Add the agent's volumes. A volume of the pod with the same name must match, so that no secret ends up on a disk."""
    by_name = {each["name"]: each for each in pod_volumes}
    for volume in added:
        existing = by_name.setdefault(volume["name"], volume)
        (kind,) = volume.keys() - {"name"}  # its one other key, such as "emptyDir"
        # The pod's volume may have further settings, such as a size limit.
        has_same_source = isinstance(existing.get(kind), dict) and volume[kind].items() <= existing[kind].items()
        if not has_same_source:
            raise InvalidPod(f"the volume name {volume['name']} is reserved for the agent")
    return list(by_name.values())
