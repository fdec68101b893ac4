"""Terraform tunes some mounts at the path of their configuration."""

from tests.clients import client, is_done, rejection

POLICY = """
path "sys/mounts/*" { capabilities = ["update"] }
path "sys/mounts/auth/closed/tune" { capabilities = ["deny"] }
"""


def test_the_path_of_a_configuration_tunes_its_mount_if_the_client_may_tune_that():
    with client() as vault:
        for name in ("open", "closed"):
            vault.write(f"sys/auth/{name}", {"type": "userpass"})
        vault.write("sys/policies/acl/p", {"policy": POLICY})
        token = vault.new_token(policies=["p"]).client_token

        assert is_done(vault.write("sys/mounts/auth/open/config/tune", {"description": "new"}, token=token))
        assert rejection(vault.write("sys/mounts/auth/closed/config/tune", {"description": "new"}, token=token))

        assert [vault.data(f"sys/auth/{name}/tune")["description"] for name in ("open", "closed")] == ["new", ""]
