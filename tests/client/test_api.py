from collections.abc import Iterator
from io import BytesIO
from pathlib import Path

import pytest

from conclave.client.api import Client
from conclave.client.errors import OutputOnly, Rejected, ServerError, Unreachable
from conclave.client.events import EVENT_STREAM, Subscription
from conclave.client.settings import Settings
from tests.support.fake_api import FakeServer
from tests.support.outside import outside_server

NO_ERRORS: dict[str, list[str]] = {"errors": []}


@pytest.fixture
def server() -> Iterator[FakeServer]:
    fake = FakeServer()
    yield fake
    fake.close()


def client(server: FakeServer, **settings: object) -> Client:
    waits: list[float] = []
    return Client(Settings(address=server.address)._replace(**settings), pause=waits.append)  # type: ignore[arg-type]  # any setting


def test_a_request_carries_what_the_settings_say(server: FakeServer) -> None:
    server.respond("PUT /v1/secret/data/a%20b", body={"data": {"version": 1}})

    client(
        server, token="hvs.t", namespace="ns1/", wrap_ttl="1m0s", mfa=("m:1", "n:2"), headers=(("X-Own", "y"),)
    ).write("secret/data/a b", {"data": {"n": "1"}})

    (seen,) = server.seen
    assert seen.body == {"data": {"n": "1"}}
    assert seen.headers["X-Vault-Token"] == "hvs.t"
    assert seen.headers["X-Vault-Namespace"] == "ns1/"
    assert seen.headers["X-Vault-Wrap-Ttl"] == "1m0s"
    assert seen.headers["X-Vault-Request"] == "true"
    assert seen.headers["X-Vault-Mfa"] == "m:1,n:2"
    assert seen.headers["X-Own"] == "y"


def test_a_patch_says_what_kind_of_patch_it_is(server: FakeServer) -> None:
    server.respond("PATCH /v1/secret/data/a", 204)

    client(server).patch("secret/data/a", {"data": {}})

    assert server.seen[0].headers["Content-Type"] == "application/merge-patch+json"


def test_wrapping_ones_own_data_never_goes_without_a_lifetime(server: FakeServer) -> None:
    server.respond("PUT /v1/sys/wrapping/wrap", body={"data": None})

    client(server).write("sys/wrapping/wrap", {"a": "b"})

    assert server.seen[0].headers["X-Vault-Wrap-Ttl"] == "5m"


def test_nothing_there_is_no_error_of_a_read(server: FakeServer) -> None:
    assert client(server).read("secret/data/none") is None


def test_a_server_may_lie_below_a_path_of_a_proxy(server: FakeServer) -> None:
    server.respond("GET /vault/v1/secret/a", body={"data": {"x": 1}})

    secret = Client(Settings(address=f"{server.address}/vault/")).read("secret/a")

    assert secret is not None
    assert secret.data == {"x": 1}


def test_a_404_may_still_hold_data(server: FakeServer) -> None:
    server.respond("GET /v1/secret/data/deleted", 404, {"data": {"data": None, "metadata": {"version": 1}}})

    secret = client(server).read("secret/data/deleted")

    assert secret is not None
    assert secret.data["metadata"] == {"version": 1}


@pytest.mark.parametrize("method", ["PUT", "PATCH", "DELETE"])
def test_a_change_where_nothing_is_mounted_is_rejected(server: FakeServer, method: str) -> None:
    server.respond(f"{method} /v1/none/a", 404, {"errors": ["no handler for route"]})
    warning = "not an operation of the root"
    server.respond(f"{method} /v1/secret/data", 404, {"request_id": "r", "data": None, "warnings": [warning]})
    sent = client(server)
    change = {"PUT": sent.write, "PATCH": sent.patch, "DELETE": sent.delete}[method]

    with pytest.raises(Rejected, match="no handler for route"):
        change("none/a", {})
    with pytest.raises(Rejected, match="not an operation of the root"):
        change("secret/data", {})


def test_a_rejected_change_does_not_show_what_else_was_returned(server: FakeServer) -> None:
    server.respond("PATCH /v1/secret/data/deleted", 404, {"request_id": "r", "data": {"version": 4}, "warnings": None})

    with pytest.raises(Rejected) as raised:
        client(server).patch("secret/data/deleted", {})

    assert "version" not in str(raised.value)


def test_a_wrapped_response_may_be_that_of_a_deleted_version(server: FakeServer) -> None:
    server.respond("PUT /v1/sys/wrapping/unwrap", 404, {"data": {"data": None, "metadata": {"version": 1}}})

    secret = client(server).unwrap()

    assert secret is not None
    assert secret.data["metadata"] == {"version": 1}


def test_an_error_says_what_was_requested_and_what_was_returned(server: FakeServer) -> None:
    server.respond("PUT /v1/secret/data/a", 400, {"errors": ["first", "second"]})

    with pytest.raises(Rejected) as raised:
        client(server).write("secret/data/a", {})

    assert str(raised.value) == (
        f"Error making API request.\n\nURL: PUT {server.address}/v1/secret/data/a\nCode: 400. Errors:\n\n* first\n* second"
    )
    assert raised.value.status == 400
    assert raised.value.messages == ["first", "second"]


def test_an_error_names_the_namespace(server: FakeServer) -> None:
    server.respond("GET /v1/a", 403, {"errors": ["permission denied"]})

    with pytest.raises(Rejected, match=r"Namespace: ns1/\nURL: GET"):
        client(server, namespace="ns1/").read("a")


def test_an_error_that_is_no_json_is_shown_as_it_is(server: FakeServer) -> None:
    server.respond("GET /v1/a", 502, b"<html>bad gateway")

    with pytest.raises(Rejected, match=r"Code: 502\. Raw Message:\n\n<html>bad gateway"):
        client(server).read("a")


def test_a_response_that_is_no_json_is_an_error(server: FakeServer) -> None:
    server.respond("GET /v1/a", body=b'{"request_id":"1","lease_id":broken')

    with pytest.raises(ServerError, match="failed to read the response"):
        client(server).read("a")


def test_nothing_is_sent_again_unless_asked_for(server: FakeServer) -> None:
    server.respond("GET /v1/a", 503, {"errors": ["Vault is sealed"]})

    with pytest.raises(Rejected):
        client(server).read("a")

    assert len(server.seen) == 1


@pytest.mark.parametrize("status", [412, 500, 503])
def test_a_temporary_failure_is_tried_again(server: FakeServer, status: int) -> None:
    server.respond("GET /v1/a", status, NO_ERRORS)
    server.respond("GET /v1/a", body={"data": {"x": 1}})

    secret = client(server, retries_max=2).read("a")

    assert secret is not None
    assert secret.data == {"x": 1}
    assert len(server.seen) == 2


@pytest.mark.parametrize("status", [400, 403, 429, 501])
def test_a_lasting_failure_is_not_tried_again(server: FakeServer, status: int) -> None:
    server.respond("GET /v1/a", status, NO_ERRORS)

    with pytest.raises(Rejected):
        client(server, retries_max=2).read("a")

    assert len(server.seen) == 1


def test_trying_again_comes_to_an_end(server: FakeServer) -> None:
    server.respond("GET /v1/a", 500, NO_ERRORS)

    with pytest.raises(Rejected):
        client(server, retries_max=2).read("a")

    assert len(server.seen) == 3


def test_one_redirect_is_followed_with_the_same_method_and_body(server: FakeServer) -> None:
    server.respond("PUT /v1/a", 307, Location=f"{server.address}/v1/b")
    server.respond("PUT /v1/b", body={"data": {"x": 1}})

    secret = client(server, token="hvs.t").write("a", {"k": "v"})

    assert secret is not None
    assert server.seen[1].body == {"k": "v"}
    assert server.seen[1].headers["X-Vault-Token"] == "hvs.t"


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_a_second_redirect_is_an_error_and_no_success(server: FakeServer, method: str) -> None:
    server.respond(f"{method} /v1/a", 307, Location="/v1/b")
    server.respond(f"{method} /v1/b", 307, Location="/v1/a")

    with pytest.raises(Unreachable, match="not executed"):
        client(server).request(method, "a")

    assert [seen.path for seen in server.seen] == ["/v1/a", "/v1/b"]


def test_redirects_can_be_switched_off(server: FakeServer) -> None:
    server.respond("GET /v1/a", 307, Location="/v1/b")

    with pytest.raises(Unreachable, match="not executed"):
        client(server, are_redirects_followed=False).request("GET", "a")

    assert len(server.seen) == 1


def test_a_rejected_connection_is_named_as_go_does() -> None:
    with pytest.raises(Unreachable) as raised:
        Client(Settings(address="http://127.0.0.1:1")).read("sys/seal-status")

    assert str(raised.value) == (
        'Get "http://127.0.0.1:1/v1/sys/seal-status": dial tcp 127.0.0.1:1: connect: connection refused'
    )


def test_plain_http_behind_https_is_named(server: FakeServer) -> None:
    address = server.address.replace("http", "https")

    with pytest.raises(Unreachable, match="http: server gave HTTP response to HTTPS client"):
        Client(Settings(address=address)).read("a")


def test_an_address_without_a_scheme_is_rejected() -> None:
    with pytest.raises(Unreachable, match="unsupported protocol scheme"):
        Client(Settings(address="127.0.0.1:8200")).read("a")


def test_a_socket_that_is_not_there_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(Unreachable, match=f"dial unix {tmp_path}/none.sock: connect: no such file or directory"):
        Client(Settings(address=f"unix://{tmp_path}/none.sock")).read("a")


def test_a_snapshot_is_copied_without_being_changed(server: FakeServer) -> None:
    server.respond("GET /v1/sys/storage/raft/snapshot", body=b"\x00\x01bytes")
    server.respond("POST /v1/sys/storage/raft/snapshot", 204)
    target = BytesIO()

    client(server).download("sys/storage/raft/snapshot", target)
    client(server).upload("sys/storage/raft/snapshot", BytesIO(b"\x00\x01bytes"), 7)

    assert target.getvalue() == b"\x00\x01bytes"
    assert server.seen[1].body == b"\x00\x01bytes"


def test_a_request_can_be_shown_instead_of_sent(server: FakeServer) -> None:
    with pytest.raises(OutputOnly) as shown:
        client(server, show="curl", token="hvs.t").write("secret/x", {"q": "it's"})

    assert str(shown.value) == (
        'curl -X PUT -H "X-Vault-Request: true" -H "X-Vault-Token: $(conclave print token)" '
        f'-d \'{{"q":"it\'"\'"\'s"}}\' "{server.address}/v1/secret/x"'
    )
    assert server.seen == []


def test_a_feed_follows_a_redirect_only_if_allowed(server: FakeServer) -> None:
    server.respond("GET /v1/a", 307, Location="/v1/b")
    server.respond("GET /v1/b", body=b"line")

    assert b"".join(client(server).feed("a", None)) == b"line"
    with pytest.raises(Rejected, match="Code: 307"):
        client(server, are_redirects_followed=False).feed("a", None)


def test_the_body_of_a_redirect_is_not_needed(server: FakeServer) -> None:
    server.respond("GET /v1/a", body={"data": None})

    with outside_server(lambda _: (307, None, {"Location": f"{server.address}/v1/a", "Content-Length": "9"})) as front:
        assert Client(Settings(front.address)).request("GET", "a").status == 200


def test_a_subscription_fails_if_its_first_stream_is_empty() -> None:
    with outside_server(lambda _: (200, None, {"Content-Type": EVENT_STREAM})) as front:
        events = Subscription(Client(Settings(front.address)), "*", lambda _: events.close(), cursor="1")

        with pytest.raises(Unreachable, match="has ended"):
            list(events)
