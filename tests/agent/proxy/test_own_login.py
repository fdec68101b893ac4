"""Clients of an agent cannot log in with its certificate."""

from types import SimpleNamespace

import pytest

from conclave.agent import config
from conclave.agent.proxy.own_login import guarded
from conclave.agent.upstream import Request
from conclave.client.errors import NoResponse
from tests.agent.stand import BAO, LISTENER, dev_server, upstream
from tests.support.harness import conclave, free_ports


@pytest.mark.parametrize("own", [{}, {"client_cert": "copy.pem", "client_key": "copy.pem"}])
@pytest.mark.servers
def test_a_second_mount_gets_no_certificate_and_other_logins_work(peer, agents, own):
    issued = peer.write("pki/issue/web", common_name="agent")["data"]
    for name, chain in (("own.pem", issued["issuing_ca"]), ("copy.pem", "")):
        (agents.directory / name).write_text("\n".join([issued["certificate"], chain, issued["private_key"]]))
    for mount, kind in (("cert", "cert"), ("second", "cert"), ("people", "userpass")):
        peer.upstream.call("DELETE", f"sys/auth/{mount}", "root")
        peer.write(f"sys/auth/{mount}", type=kind)
    for mount in ("cert", "second"):
        peer.write(f"auth/{mount}/certs/web", certificate=issued["issuing_ca"])
    peer.write("auth/people/users/ann", password="b")
    agents.start(
        vault=peer.block | {"client_cert": "own.pem", "client_key": "own.pem"},
        auto_auth={"method": {"type": "cert", "config": own}, "sink": {"file": {"config": {"path": "token"}}}},
        listener=LISTENER,
        cache={},
    )
    agents.wait_for("log", "authentication successful")
    listener = upstream(f"http://{agents.place()}")

    assert listener.send(Request("PUT", "/v1/auth/second/login", {}, b"{}")).status == 400
    assert listener.call("PUT", "auth/people/login/ann", body={"password": "b"})["auth"]["client_token"]


@pytest.mark.parametrize(
    ("line", "has_certificate"),
    [
        ("POST /ui/sys/login", False),
        ("GET /", False),
        ("POST /v1/%2e%2e/ui/sys/login", False),
        ("PUT /v1/team/auth/a/b/%6cogin/?c", False),
        ("PUT /v1/auth/a/login/.", False),
        ("PUT /v1/auth/a/login#/b", False),
        ("PUT /v1/auth/a/login%3f/b", False),
        ("PUT /v1/auth/approle/role/login/secret-id", True),
        ("PUT /v1/auth/ldap/login/ann@example.com", True),
        ("PUT /v1/auth/token/renew-self", True),
        ("PUT /v1/secret/data/auth/login", True),
        ("GET /v1/secret/data/auth/shop/login", True),
    ],
)
def test_only_pages_and_logins_go_without_the_certificate(line, has_certificate):
    real = upstream("https://127.0.0.1:1", client_cert="own.pem")
    certified = SimpleNamespace(settings=real.settings, trust=real.trust, send=lambda *_: True)
    settings = config.Config(auto_auth=config.AutoAuth(config.Method("cert", config.Cert())))

    chosen = guarded(settings, certified, SimpleNamespace(send=lambda *_: False))

    assert chosen.send(Request(*line.split(), {})) is has_certificate


def test_a_login_without_a_response_names_the_remedy():
    address = f"http://127.0.0.1:{free_ports(1)[0]}"
    settings = config.Config(auto_auth=config.AutoAuth(config.Method("cert", config.Cert())))
    chosen = guarded(settings, upstream(address, client_cert="own.pem"), upstream(address))

    with pytest.raises(NoResponse, match="give auto-auth its own"):
        chosen.send(Request("PUT", "/v1/auth/approle/login", {}))


@pytest.mark.parametrize("name", ["conclave", "bao"])
@pytest.mark.servers
def test_a_secret_that_looks_like_a_login_gets_the_certificate(name, tmp_path):
    secrets = [":kv/auth/x/login", ":kv/auth/cert/login", ":kv/auth/a%20b/login", ":team/kv/auth/x/login"]
    secrets += ["team:kv/auth/x/login"]
    logins = [":auth/x/login", ":team/auth/x/login", "team:auth/x/login", ":team/auth/cert/login", "team/auth:x/login"]
    logins += [":team/auth/approle/login", ":team%2fauth/x/login", ":kv/../auth/x/login", "team:secret/auth/x/login"]
    settings = config.Config(auto_auth=config.AutoAuth(config.Method("cert", config.Cert())))
    with dev_server(conclave() if name == "conclave" else [BAO], tmp_path) as server:
        server.write("sys/namespaces/team")
        server.write("team/sys/namespaces/secret")
        for namespace in ("", "team/", "team/secret/"):
            for path, kind in (("mounts/kv", "kv"), ("auth/x", "cert"), ("auth/approle", "approle")):
                server.write(f"{namespace}sys/{path}", type=kind)
        real = upstream(server.address, client_cert="own.pem")
        certified = SimpleNamespace(settings=real.settings, trust=real.trust, call=real.call, send=lambda *_: True)
        chosen = guarded(settings, certified, SimpleNamespace(send=lambda *_: False))

        def is_lent(token, namespace, path):
            headers = {"x-vault-token": token, "x-vault-namespace": namespace}
            return chosen.send(Request("PUT", f"/v1/{path}", headers)) is True

        assert [each for each in secrets + logins if is_lent("root", *each.split(":"))] == secrets
        assert not any(is_lent("wrong", *each.split(":")) for each in secrets + logins)
