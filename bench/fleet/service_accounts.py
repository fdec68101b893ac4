"""A real kube-apiserver with a service account for each application, and the `kubernetes` auth method for it."""

import contextlib
import json
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import uvloop

from bench.fleet.applications import AUDIENCE, TTL_SECONDS, Application, Fleet
from bench.fleet.client import Client, for_each
from tests.e2e.kubernetes.control_plane import ControlPlane

_REVIEWER: Final = ("--clusterrole=system:auth-delegator", "--serviceaccount=default:default")


@contextlib.contextmanager
def kubernetes_logins(fleets: Sequence[Fleet]) -> Iterator[None]:
    """Run a control plane, and give each application a login that the API server must review."""
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        plane = ControlPlane(Path(directory))
        with plane.started():
            plane.run("kubectl", "create", "clusterrolebinding", "reviewer", *_REVIEWER)
            tokens = _create_accounts(plane, {each.name for fleet in fleets for each in fleet.applications})
            for fleet in fleets:
                _enable_method(fleet, plane)
                _create_roles(fleet, tokens)
            yield


def _create_accounts(plane: ControlPlane, names: set[str]) -> dict[str, str]:
    """Return a token of each new account."""
    as_admin, tokens = f"Authorization: Bearer {plane.admin_token}\r\n", {}
    request = {"spec": {"audiences": [AUDIENCE], "expirationSeconds": TTL_SECONDS}}

    async def create(client: Client, name: str) -> None:
        await client.post("serviceaccounts", as_admin, {"metadata": {"name": name}})
        tokens[name] = (await client.post(f"serviceaccounts/{name}/token", as_admin, request))["status"]["token"]

    uvloop.run(for_each(names, create, plane.port, "/api/v1/namespaces/default/"))
    return tokens


def _enable_method(fleet: Fleet, plane: ControlPlane) -> None:
    config = {
        "kubernetes_host": plane.address,
        "kubernetes_ca_cert": plane.authority.read_text(),
        "token_reviewer_jwt": plane.token("default", "default", f"--duration={TTL_SECONDS}s"),
        "disable_local_ca_jwt": True,
    }
    for namespace in {each.namespace for each in fleet.applications}:
        fleet.cluster.request("POST", f"{namespace}sys/auth/kubernetes", {"type": "kubernetes"})
        fleet.cluster.request("POST", f"{namespace}auth/kubernetes/config", config)


def _create_roles(fleet: Fleet, tokens: Mapping[str, str]) -> None:
    """Each application logs in once, because the first login creates an entity."""

    async def create(client: Client, application: Application) -> None:
        name, as_root = application.name, application.headers(fleet.cluster.token)
        role = {
            "bound_service_account_names": name,
            "bound_service_account_namespaces": "default",
            "audience": AUDIENCE,
        }
        await client.post(f"auth/kubernetes/role/{name}", as_root, application.token_fields() | role)
        login = {"role": name, "jwt": tokens[name]}
        await client.post("auth/kubernetes/login", application.headers(), login)
        application.logins["kubernetes"] = json.dumps(login)

    uvloop.run(for_each(fleet.applications, create, fleet.cluster.leader().api_port))
