"""A generated file leads the agent to the secrets that the command has seen."""

import pytest

from conclave.agent.config import Vault
from conclave.agent.config_reader import load


@pytest.fixture
def generate(shell, server, monkeypatch):
    server.respond("GET /v1/sys/internal/ui/mounts/kv/db", body={"data": {"path": "kv/", "type": "kv"}})
    server.respond("GET /v1/kv/db", body={"data": {"user": "app"}})
    monkeypatch.chdir(shell.home)

    def run(*flags):
        done = shell("agent", "generate-config", "-type=env-template", "-path=kv/db", *flags)
        assert done.code == 0, done.err
        return load([shell.home / "agent.hcl"], {})[0], done.err

    return run


def test_the_file_has_the_namespace_and_the_tls_settings(shell, server, generate):
    config, _ = generate("-namespace=team", "-ca-cert=ca.pem", "-tls-server-name=vault", "-tls-skip-verify")

    assert config.vault == Vault(
        server.address,
        namespace="team",
        ca_cert=str(shell.home / "ca.pem"),
        tls_server_name="vault",
        tls_skip_verify=True,
    )


def test_a_token_that_is_only_in_the_environment_and_a_header_get_warnings(generate):
    _, warnings = generate("-header=X-Team=shop")

    assert ".vault-token, not from VAULT_TOKEN or a token helper. It waits" in warnings
    assert "cannot hold headers" in warnings


@pytest.mark.parametrize(("stored", "warns"), [("hvs.test", False), ("hvs.other", True)])
def test_only_another_stored_token_gets_a_warning(shell, generate, stored, warns):
    (shell.home / ".vault-token").write_text(stored)

    assert ("reads its token" in generate()[1]) == warns


def test_with_a_token_helper_the_agent_gets_a_token_file_of_its_own(shell, generate):
    (shell.home / ".vault").write_text('token_helper = "/bin/true"')

    config, warnings = generate()

    assert config.auto_auth.method.config.token_file_path == str(shell.home / "agent.hcl.token")
    assert "conclave print token" in warnings
