"""What an HTTP client sends, how it reads responses, and how it passes proxies. On both event loops."""

import asyncio
import base64
import gzip
import socket
import ssl
from contextlib import aclosing, asynccontextmanager, closing, nullcontext, suppress
from ipaddress import ip_address

import pytest
import uvloop
from cryptography import x509

from conclave.formats import pem
from conclave.sdk.connectors import http_client, http_pool
from conclave.sdk.connectors.http_client import ConnectionLost, HttpClient, HttpSettings, NotSent
from conclave.sdk.errors import Unavailable
from tests.support.certificates import CA, issue

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
OLD = OK.replace(b"1.1", b"1.0")
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
NAME = "system.test"


def with_header(line, response=OK):
    return response.replace(b"\r\n", b"\r\n" + line + b"\r\n", 1)


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def run(request):
    return request.param


@pytest.fixture(scope="module")
def identity():
    return new_identity("CN=system")


def new_identity(subject):
    """A certificate for `NAME` and 127.0.0.1 with its key, and the context of a server that has it."""
    names = x509.SubjectAlternativeName([x509.DNSName(NAME), x509.IPAddress(ip_address("127.0.0.1"))])
    holder = issue(subject, None, CA, names)
    certificate, key = holder.pem, holder.key_pem
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with pem.as_file(certificate + key) as file:
        context.load_cert_chain(file)
    return certificate, key, context


@asynccontextmanager
async def serving(handle, tls=None):
    """Yield the address of a server."""
    tasks = []

    async def serve(reader, writer):
        tasks.append(asyncio.current_task())
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            await handle(reader, writer)

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as server:
        yield f"{'https' if tls else 'http'}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        await asyncio.gather(*tasks)


def responding(response, heads, *, closes=False):
    """Return a handler that notes the heads of each connection's requests."""

    async def handle(reader, writer):
        heads.append(own := [])
        while not (closes and own):
            own.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(response)
            await writer.drain()

    return handle


async def twice(response, method="GET", path="/", *, closes=False, **more):
    """Return the second of two replies, and the requests by connection."""
    heads = []
    async with (
        serving(responding(response, heads, closes=closes)) as address,
        aclosing(HttpClient(HttpSettings(address))) as client,
    ):
        await client.call(method, path, **more)
        return await client.call(method, path, **more), heads


@pytest.mark.parametrize(
    ("method", "response", "body", "connections"),
    [
        ("GET", OK, b"ok", 1),
        ("GET", b"HTTP/1.1 100 Continue\r\nX: interim\r\n\r\n" + OK, b"ok", 1),
        (
            "GET",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\nX: late\r\n\r\n",
            b"ok",
            1,
        ),
        ("GET", OK.replace(b"\r", b""), b"ok", 1),
        ("GET", OK.replace(b"OK", b"OK\r\nUpgrade: h2\r\nConnection: Upgrade"), b"ok", 1),
        ("GET", OK.replace(b"OK", b"OK\r\nConnection: close"), b"ok", 2),
        ("GET", OK.replace(b"1.1", b"1.0"), b"ok", 2),
        ("GET", OK + OK.replace(b"ok", b"no"), b"ok", 2),
        ("GET", b"HTTP/1.1 304 Not Modified\r\nContent-Length: 2\r\n\r\n", b"", 1),
        ("HEAD", OK.removesuffix(b"ok"), b"", 1),
    ],
)
def test_a_connection_is_reused_only_after_exactly_one_response(run, method, response, body, connections):
    reply, heads = run(twice(response, method))

    assert (reply.body, len(heads), "x" in reply.headers) == (body, connections, False)


@pytest.mark.parametrize(
    "response",
    [
        b"canary\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nX: " + b"x" * 2 * http_pool.HEADER_BYTES_MAX,
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n" + b"X: x\r\n" * http_pool.HEADER_BYTES_MAX,
    ],
    ids=["other protocol", "long header", "trailers"],
)
def test_an_invalid_or_endless_head_ends_the_connection(run, response):
    with pytest.raises(ConnectionLost, match=r"\d: its response is malformed HTTP$"):
        run(twice(response))


ACCEPTED = {
    "204 with the length 0": ("GET", b"HTTP/1.1 204 No Content\r\nContent-Length: 0\r\n\r\n", 204, b"", 1),
    "a padded length": ("GET", OK.replace(b": 2", b":\t002 "), 200, b"ok", 1),
    "HTTP/1.0 with keep-alive": ("GET", with_header(b"Connection: Keep-Alive", OLD), 200, b"ok", 1),
    "no reason": ("GET", OK.replace(b" OK", b""), 200, b"ok", 1),
    "a long header": ("GET", with_header(b"X: " + b"x" * 60_000), 200, b"ok", 1),
    "a folded length": ("GET", OK.replace(b": 2", b":\r\n\t2"), 200, b"ok", 1),
    "unknown encodings": ("GET", with_header(b"Content-Encoding: UTF-8, identity"), 200, b"ok", 1),
    "interim responses": ("GET", b"HTTP/1.1 103 Hints\r\nContent-Length: 2\r\n\r\n" * 9 + OK, 200, b"ok", 1),
    "padded chunks": ("GET", CHUNKED.replace(b"\n2", b"\n0002 \t"), 200, b"ok", 1),
}
REJECTED = {
    "204 with a body": OK.replace(b"200", b"204"),
    "304 with a body": OK.replace(b"200", b"304"),
    "bytes after the body": OK + b"junk",
    "a repeated length": with_header(b"content-length:2 "),
    "a length beside chunks": with_header(b"Content-Length: 99", CHUNKED),
    "spaces in a name": with_header(b"X Y : z"),
    "many headers": with_header(b"\r\n".join(b"X-%d: v" % n for n in range(2000))),
    "a greeting": b"SSH-2.0-canary\r\n",
    "a short status": OK.replace(b"200", b"20"),
    "a line without a colon": b"HTTP/1.1 200 OK\r\ncanary\r\n",
    "an empty name": with_header(b": a"),
    "brackets in a name": with_header(b"X(y): a"),
    "NUL in a value": with_header(b"X: a\0"),
    "CR in a value": with_header(b"X: a\rb"),
    "different lengths": with_header(b"Content-Length: 1"),
    "a list of lengths": OK.replace(b": 2", b": 2, 2"),
    "a length with a sign": OK.replace(b": 2", b": +2"),
    "a huge length": OK.replace(b": 2", b": " + b"9" * 20),
    "an invalid length beside chunks": with_header(b"Content-Length: x", CHUNKED),
    "another coding beside a length": with_header(b"Transfer-Encoding: identity"),
    "a size that is no number": CHUNKED.replace(b"\n2", b"\n0x2"),
    "a huge size": CHUNKED.replace(b"\n2", b"\n" + b"f" * 17),
    "a size with a lone LF": CHUNKED.replace(b"\n2\r", b"\n2"),
    "a chunk that is too long": CHUNKED.partition(b"ok")[0] + b"okay",
    "a trailer without a colon": CHUNKED[:-2] + b"canary\r\n\r\n",
}


@pytest.mark.parametrize(("method", "response", "status", "body", "connections"), ACCEPTED.values(), ids=ACCEPTED)
def test_an_unusual_but_valid_response_is_accepted(run, method, response, status, body, connections):
    reply, heads = run(twice(response, method))

    assert (reply.status, reply.body, len(heads)) == (status, body, connections)


@pytest.mark.parametrize("response", REJECTED.values(), ids=REJECTED)
def test_a_malformed_response_fails_while_the_connection_is_open(run, response):
    with pytest.raises(ConnectionLost, match=r"\d: its response is malformed HTTP$"):
        run(twice(response))


def test_a_body_without_a_length_ends_with_the_connection(run):
    assert run(twice(b"HTTP/1.0 200 OK\r\n\r\nok", closes=True))[0].body == b"ok"


def test_a_malformed_chunk_in_a_later_packet_fails_the_call(run):
    has_head = asyncio.Event()

    async def handle(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(CHUNKED.removesuffix(b"0\r\n\r\n"))
        await has_head.wait()
        writer.write(b"canary\r\n")
        await reader.read()

    async def main():
        async with serving(handle) as address, aclosing(HttpClient(HttpSettings(address))) as client:
            with pytest.raises(ConnectionLost, match=r"malformed HTTP$"):  # noqa: PT012  # at its exit
                async with client.stream("GET", "/", b"", {}) as response:
                    has_head.set()
                    await response.read()

    run(main())


def test_a_cut_response_spares_the_unread_body_of_the_previous_one(run):
    ended = asyncio.Event()

    async def handle(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(OK)
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 2")
        ended.set()

    async def main():
        async with (
            serving(handle) as address,
            aclosing(HttpClient(HttpSettings(address))) as client,
            client.stream("GET", "/", b"", {}) as response,
        ):
            with pytest.raises(ConnectionLost):
                await client.call("GET", "/")
            await ended.wait()
            return await response.content.read()

    assert run(main()) == b"ok"


def test_a_server_may_respond_before_it_has_the_request(run, monkeypatch):
    async def handle(reader, writer):
        writer.write(OK)
        await reader.read()

    async def connect_late(self, *more, **named):
        connection = await connect(self, *more, **named)
        while not connection.protocol.should_close:  # noqa: ASYNC110  # the library has no event for early bytes
            await asyncio.sleep(0)
        return connection

    async def main():
        async with serving(handle) as address, aclosing(HttpClient(HttpSettings(address))) as client:
            return await client.call("GET", "/")

    connect = http_pool._Connector.connect
    monkeypatch.setattr(http_pool._Connector, "connect", connect_late)

    assert run(main()).body == b"ok"


def test_a_chunked_body_without_its_end_is_no_response(run):
    with pytest.raises(ConnectionLost):
        run(twice(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n", closes=True))


def test_a_request_is_sent_as_it_was_given(run):
    headers = {"host": "other", "accept": "text/plain"}

    _, [[head, _]] = run(twice(OK, "GET", "/a/../%2F//\xe4 b?c=%41+#d", headers=headers))

    assert head.startswith(b"GET /a/../%2F//%C3%A4%20b?c=%41+ HTTP/1.1\r\n")
    assert {b"host: other", b"accept: text/plain"} <= set(head.lower().splitlines())
    assert head.lower().count(b"host:") == head.lower().count(b"accept:") == 1


@pytest.mark.parametrize(("method", "path", "headers"), [("GET", "/\r\nX: y", {}), ("GET", "/", {"X: y\r\nZ": ""})])
def test_no_part_of_a_request_can_add_a_line(method, path, headers):
    with pytest.raises(Unavailable, match=r"HTTP does not allow|not valid"):
        asyncio.run(twice(OK, method, path, headers=headers))


@pytest.mark.parametrize(("name", "host"), [("B\xfccher.test", "xn--bcher-kva.test"), ("[::1]:80", "[::1]")])
def test_the_header_host_has_the_usual_form(name, host):
    assert http_pool.parsed(f"http://{name}/").host_port_subcomponent == host


@pytest.mark.parametrize("is_last_sent", [False, True])
def test_a_kept_connection_that_ends_is_replaced_only_before_a_request(run, is_last_sent):
    heads, ended = [], asyncio.Event()

    async def handle(reader, writer):
        await responding(OK, heads, closes=True)(reader, writer)
        if is_last_sent:
            await reader.readuntil(b"\r\n\r\n")
        writer.write_eof()
        ended.set()

    async def main():
        async with serving(handle) as address, aclosing(HttpClient(HttpSettings(address))) as client:
            await client.call("DELETE", "/")
            if not is_last_sent:
                await ended.wait()
            with pytest.raises(ConnectionLost) if is_last_sent else nullcontext():
                await client.call("DELETE", "/")

    run(main())
    assert len(heads) == (1 if is_last_sent else 2)


def test_the_response_to_a_cancelled_call_reaches_no_other(run):
    arrived = asyncio.Event()

    async def handle(reader, writer):
        if b"/slow" in await reader.readuntil(b"\r\n\r\n"):
            arrived.set()
            assert await reader.read() == b""
        else:
            writer.write(OK)

    async def main():
        async with serving(handle) as address, aclosing(HttpClient(HttpSettings(address))) as client:
            slow = asyncio.create_task(client.call("GET", "/slow"))
            await arrived.wait()
            slow.cancel()
            await asyncio.wait([slow])
            return await client.call("GET", "/")

    assert run(main()).body == b"ok"


def test_large_bodies_pass_tls_to_a_slow_reader_although_the_server_closes(run, identity):
    certificate, _, tls = identity
    body = bytes(range(256)) * 40_000

    async def echo(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + await reader.readexactly(len(body)))
        await writer.drain()

    async def main():
        pieces = []
        async with (
            serving(echo, tls) as address,
            aclosing(HttpClient(HttpSettings(address, certificate))) as client,
            client.stream("PUT", "/", body, {}) as response,
        ):
            async for piece in response.content.iter_any():
                pieces.append(piece)
                for _ in range(50):
                    await asyncio.sleep(0)
        return pieces

    pieces = run(main())
    assert b"".join(pieces) == body


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 200 OK\r\n\r\nhalf", OK[:-1]])
def test_closing_a_client_fails_its_calls(run, sent):
    arrived = asyncio.Event()

    async def handle(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(sent)
        arrived.set()
        await reader.read()

    async def main():
        async with serving(handle) as address:
            client = HttpClient(HttpSettings(address))
            call = asyncio.create_task(client.call("GET", "/"))
            await arrived.wait()
            for _ in range(10):
                await asyncio.sleep(0)
            await client.aclose()
            with pytest.raises(ConnectionLost):
                await call

    run(main())


def test_a_cancelled_upload_does_not_wait_for_the_server(run):
    arrived, cancelled, sizes = asyncio.Event(), asyncio.Event(), []

    async def handle(reader, _):
        await reader.readuntil(b"\r\n\r\n")
        arrived.set()
        await cancelled.wait()

    async def main():
        async with serving(handle) as address, aclosing(HttpClient(HttpSettings(address))) as client:
            upload = asyncio.create_task(client.call("PUT", "/", bytes(50_000_000)))
            await arrived.wait()
            [protocol] = client._pool._session.connector._acquired
            transport = protocol.transport
            while not protocol.writing_paused:  # noqa: ASYNC110  # the library has no event for it
                await asyncio.sleep(0)
            upload.cancel()
            await asyncio.wait([upload])
            await asyncio.sleep(0)
            sizes.append(transport.get_write_buffer_size())
            cancelled.set()

    run(main())
    assert sizes == [0]


@pytest.mark.parametrize(("coding", "body"), [(b"identity", b"ok"), (b"gzip", gzip.compress(b"ok", mtime=0))])
def test_a_streamed_response_has_the_members_that_the_manual_shows(run, coding, body):
    sent = b"HTTP/1.1 200 OK\r\nContent-Encoding: %b\r\n\r\n%b" % (coding, body)

    async def main():
        async with (
            serving(responding(sent, [], closes=True)) as address,
            aclosing(HttpClient(HttpSettings(address))) as client,
            client.stream("GET", "/", b"", {}) as response,
        ):
            return response.status, response.status_code, b"".join([each async for each in response.aiter_bytes()])

    assert run(main()) == (200, 200, b"ok")


def test_a_list_in_a_form_repeats_its_field():
    async def echo(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + await reader.readuntil(b"end"))

    async def main():
        async with serving(echo) as address, aclosing(HttpClient(HttpSettings(address))) as client:
            return await client.call("POST", "/", form={"a": ["x", "y z"], "b": "end"})

    assert asyncio.run(main()).body == b"a=x&a=y+z&b=end"


def test_localhost_is_resolved_on_a_machine_without_another_address_of_its_family(monkeypatch):
    def resolve(_host, port, _family, kind, _protocol, flags):
        if flags & socket.AI_ADDRCONFIG:
            raise socket.gaierror
        return [(socket.AF_INET, kind, 0, "", ("127.0.0.1", port))]

    async def main():
        async with (
            serving(responding(OK, [])) as address,
            aclosing(HttpClient(HttpSettings(address.replace("127.0.0.1", "localhost")))) as client,
        ):
            monkeypatch.setattr(socket, "getaddrinfo", resolve)
            return await client.call("GET", "/")

    assert asyncio.run(main()).body == b"ok"


# -- proxies --


async def relay(reader, writer, address):
    async def copy(source, target):
        with closing(target), suppress(OSError):
            while piece := await source.read(65536):
                target.write(piece)

    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", int(address.rpartition(":")[2]))
    await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))


async def through(monkeypatch, proxy, settings):
    monkeypatch.setattr(http_client, "proxy_for", lambda *_: proxy.replace("//", "//ada:p%40ss@"))
    async with aclosing(HttpClient(settings)) as client:
        await client.call("GET", "/a")
        return await client.call("GET", "/a")


@pytest.mark.parametrize("scheme", ["http", "https", "socks5"])
def test_a_tunnel_gets_the_proxys_login_and_the_system_does_not(run, monkeypatch, tmp_path, identity, scheme):
    certificate, _, tls = identity
    own_certificate, _, own_tls = new_identity("CN=proxy")
    (tmp_path / "ca.pem").write_text(own_certificate)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    heads, asked = [], []

    async def main():
        async def tunnel(reader, writer):
            socks = [b"\5\2", b"\1\0", b"\5\0\0\1" + bytes(6)]
            for response in socks if scheme == "socks5" else [b"HTTP/1.1 200 Connection established\r\n\r\n"]:
                asked.append(await reader.read(999))
                writer.write(response)
            await relay(reader, writer, system)

        async with (
            serving(responding(OK, heads), tls) as system,
            serving(tunnel, own_tls if scheme == "https" else None) as proxy,
        ):
            settings = HttpSettings("https://10.invalid", certificate, username="bob", server_name=NAME)
            return await through(monkeypatch, f"{scheme}:{proxy.partition(':')[2]}", settings)

    assert run(main()).body == b"ok"
    if scheme == "socks5":
        assert asked[1:] == [b"\1\3ada\4p@ss", b"\5\1\0\3\x0a10.invalid\1\xbb"]
    else:
        assert asked[0].startswith(b"CONNECT 10.invalid:443 HTTP/1.1\r\n")
        assert [line for line in asked[0].splitlines() if b"Auth" in line] == [
            b"Proxy-Authorization: Basic YWRhOnBAc3M="
        ]
    assert b"Proxy" not in heads[0][1]


def test_a_proxy_gets_a_plain_request_with_its_whole_address(run, monkeypatch):
    heads = []

    async def main():
        async with serving(responding(OK, heads)) as proxy:
            await through(monkeypatch, proxy, HttpSettings(f"http://bob:x@{NAME}:8500"))

    run(main())
    assert heads[0][0].startswith(b"GET http://system.test:8500/a HTTP/1.1\r\n")
    assert b"\r\nProxy-Authorization: Basic YWRhOnBAc3M=\r\n" in heads[0][0]


@pytest.mark.parametrize(("scheme", "response"), [("http", b"HTTP/1.1 407 Who\r\n\r\n"), ("socks5", b"\5\xff")])
def test_a_call_that_a_proxy_refuses_was_not_sent(run, monkeypatch, identity, scheme, response):
    async def refuse(reader, writer):
        await reader.read(999)
        writer.write(response)

    async def main():
        async with serving(refuse) as proxy:
            with pytest.raises(NotSent, match=r"proxy responds with 407|authentication"):
                await through(monkeypatch, proxy.replace("http", scheme), HttpSettings(f"https://{NAME}", identity[0]))

    run(main())


@pytest.fixture
def set_proxy(monkeypatch):
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    return lambda proxy: [monkeypatch.setenv(name, proxy) for name in ("HTTP_PROXY", "HTTPS_PROXY")]


@pytest.mark.parametrize(
    ("login", "in_address"), [(r"CORP\svc:pw", True), ('a@b:[\xe4] ^|"%:', True), ("a:1/?#://", False)]
)
def test_a_login_may_have_odd_characters(set_proxy, login, in_address):
    heads = []

    async def main():
        async with serving(responding(OK, heads)) as proxy:
            set_proxy(proxy.replace("//", f"//{login}@"))
            async with aclosing(HttpClient(HttpSettings(f"http://{login * in_address}@{NAME}"))) as client:
                await client.call("GET", "/")

    asyncio.run(main())
    assert heads[0][0].count(b"Authorization: Basic %b\r\n" % base64.b64encode(login.encode())) == 1 + in_address


@pytest.mark.parametrize("scheme", ["http", "https", "socks5"])
@pytest.mark.parametrize("address", [f"http://{NAME}", f"https://{NAME}"])
def test_a_proxy_that_is_down_is_named_without_its_login(set_proxy, identity, scheme, address):
    async def main():
        async with aclosing(HttpClient(HttpSettings(address, identity[0]))) as client:
            await client.call("GET", "/")

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        place = f"127.0.0.1:{unused.getsockname()[1]}"
        set_proxy(rf"{scheme}://CORP\svc:1/canary@{place}")
        with pytest.raises(NotSent) as caught:
            asyncio.run(main())

    assert caught.value.messages[0] == f"{address} (through the proxy {scheme}://{place}): connection refused"


# -- TLS --


def test_a_certificate_must_have_the_expected_name(run, identity):
    certificate, _, tls = identity

    async def call(name):
        async with (
            serving(responding(OK, []), tls) as address,
            aclosing(HttpClient(HttpSettings(address, certificate, server_name=name))) as client,
        ):
            return await client.call("GET", "/")

    assert run(call(NAME)).is_success
    with pytest.raises(NotSent, match="the certificate is not trusted"):
        run(call("other.test"))


def test_a_client_presents_its_certificate(run, identity):
    certificate, key, _ = identity
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=certificate)
    tls.verify_mode = ssl.CERT_REQUIRED
    with pem.as_file(certificate + key) as file:
        tls.load_cert_chain(file)

    async def call(own):
        async with (
            serving(responding(OK, []), tls) as address,
            aclosing(HttpClient(HttpSettings(address, certificate, own))) as client,
        ):
            return await client.call("GET", "/")

    assert run(call(certificate + key)).is_success
    with pytest.raises(Unavailable):
        run(call(""))
