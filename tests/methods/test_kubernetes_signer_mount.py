"""With `signer_mount`, the kubernetes method accepts only signatures of that mount's current keys."""

import pytest

from tests.clients import auth_of, is_done, rejection
from tests.engines.kubernetes_signer.signer import ISSUER, MOUNT, Signer
from tests.methods.test_kubernetes import DENIED, world  # noqa: F401  (a fixture)
from tests.support.identity_provider import RSA, pem


@pytest.fixture
def cluster(world):  # noqa: F811
    """The method with a signer, and an API server that accepts every token; so only the signature decides."""
    user = {"username": "system:serviceaccount:shop:cart", "uid": "uid-1"}
    world.cluster.lies = {"authenticated": True, "user": user, "audiences": [ISSUER]}
    world.signer = Signer(world.vault)
    assert is_done(world.configure(signer_mount=MOUNT))
    return world


def signed(cluster):
    claims = cluster.signer.claims("shop", "cart")
    claims["kubernetes.io"]["serviceaccount"]["uid"] = "uid-1"
    return cluster.signer.token(claims)


def test_tokens_of_the_signers_keys_log_in_across_a_rotation(cluster):
    old = signed(cluster)

    cluster.signer.write("rotate")
    cluster.vault.pass_time(301)

    assert auth_of(cluster.login(old))
    assert auth_of(cluster.login(signed(cluster)))
    assert cluster.vault.data("auth/kubernetes/config")["signer_mount"] == MOUNT


def test_another_signature_is_denied_without_a_review(cluster):
    assert rejection(cluster.login()) == DENIED
    assert cluster.server.asked == []


def test_the_cluster_still_reviews_a_token(cluster):
    cluster.cluster.lies = {"authenticated": False}

    assert rejection(cluster.login(signed(cluster))) == DENIED


def test_an_emergency_rotation_ends_logins_and_renewals_at_once(cluster):
    old = signed(cluster)
    token = auth_of(cluster.login(old)).client_token

    cluster.signer.write("rotate", emergency=True)

    assert rejection(cluster.login(old)) == DENIED
    assert "permission denied" in rejection(cluster.renew(token))


def test_external_keys_verify_older_tokens(cluster):
    cluster.signer.write("external-keys/old", public_key=pem(RSA))

    assert auth_of(cluster.login(cluster.cluster.legacy_token("shop/cart")))


def test_pem_keys_count_too(cluster):
    cluster.configure(signer_mount=f"/{MOUNT}/", pem_keys=pem(RSA))

    assert auth_of(cluster.login())
    assert auth_of(cluster.login(signed(cluster)))


def test_nobody_logs_in_after_the_signer_is_disabled(cluster, caplog):
    token = signed(cluster)

    cluster.vault.delete(f"sys/mounts/{MOUNT}")

    assert rejection(cluster.login(token)) == DENIED
    assert "signer_mount" in caplog.text


@pytest.mark.parametrize("path", ["missing", "secret", "sys", "/", "auth/kubernetes", f"{MOUNT}/keys"])
def test_another_path_is_rejected(cluster, path):
    assert "no kubernetes-signer engine is at" in rejection(cluster.configure(signer_mount=path))


def test_a_signer_of_another_namespace_is_out_of_reach(cluster):
    vault = cluster.vault
    vault.write("sys/namespaces/team")
    vault.write("sys/auth/kubernetes", {"type": "kubernetes"}, namespace="team/")
    config = {"kubernetes_host": cluster.server.address, "disable_local_ca_jwt": True, "signer_mount": MOUNT}

    assert "no kubernetes-signer" in rejection(vault.write("auth/kubernetes/config", config, namespace="team/"))
    vault.write(f"sys/mounts/{MOUNT}", {"type": "kubernetes-signer"}, namespace="team/")
    assert is_done(vault.write("auth/kubernetes/config", config, namespace="team/"))
