"""A connection to one member of etcd, with its auth token.

It uses aetcd's messages on a channel of grpcio. aetcd's `Client` has no TLS, and does not renew its token.
"""

import asyncio
import contextlib
import os
from typing import Any, Final, NamedTuple

import grpc
from aetcd import rpc

from conclave.cluster.external.stores.etcd.faults import AuthDisabled, LoginNeeded, Unreachable, fault_of
from conclave.cluster.external.stores.etcd.settings import EtcdSettings
from conclave.cluster.external.stores.etcd.tls import TlsFiles


class Method(NamedTuple):
    """A gRPC method of etcd."""

    path: str
    response: Any  # the protobuf class of its response


RANGE: Final = Method("/etcdserverpb.KV/Range", rpc.RangeResponse)
TXN: Final = Method("/etcdserverpb.KV/Txn", rpc.TxnResponse)
COMPACT: Final = Method("/etcdserverpb.KV/Compact", rpc.CompactionResponse)
MEMBER_LIST: Final = Method("/etcdserverpb.Cluster/MemberList", rpc.MemberListResponse)
_AUTHENTICATE: Final = Method("/etcdserverpb.Auth/Authenticate", rpc.AuthenticateResponse)

_REQUIRE_LEADER: Final = (("hasleader", "true"),)
"""With this metadata, a member without a leader rejects a call instead of holding it."""
_OPTIONS: Final = (
    ("grpc.max_receive_message_length", -1),  # Unlimited, because the caller limits its pages.
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),  # A new channel must not inherit a dead socket, or a pause between attempts.
    ("grpc.service_config_disable_resolution", 1),
    # One name may stand for several members; each new channel tries them in another order.
    ("grpc.service_config", '{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}'),
)


def has_proxy() -> bool:
    """Tell whether the operator has set a proxy for gRPC. `https_proxy` and `http_proxy` are meant for the internet."""
    return bool(os.environ.get("grpc_proxy"))  # noqa: SIM112  (gRPC reads it in lower case)


class Connection:
    """The connection. It is made at the first call.

    Attributes:
        url: as in `EtcdSettings.endpoints`.
    """

    def __init__(self, url: str, settings: EtcdSettings, files: TlsFiles) -> None:
        self.url = url
        self._settings = settings
        self._channel = _open_channel(url, files)
        self._methods = {
            method: self._channel.unary_unary(method.path, response_deserializer=method.response.FromString)
            for method in (RANGE, TXN, COMPACT, MEMBER_LIST, _AUTHENTICATE)
        }
        self._metadata: tuple[tuple[str, str], ...] = _REQUIRE_LEADER
        self._logging_in = asyncio.Lock()
        self._calls = 0  # in progress
        self._is_closing = False

    @property
    def is_ready(self) -> bool:
        """Whether the socket is still open."""
        return not self._is_closing and self._channel.get_state() is grpc.ChannelConnectivity.READY

    async def call(self, method: Method, request: Any) -> Any:
        """Return the response. If the token is rejected, log in and send the request again.

        Raises:
            StoreError: see `faults.py`.
        """
        self._calls += 1
        try:
            metadata = self._metadata
            try:
                return await self._send(method, request, metadata)
            except LoginNeeded:
                if not self._settings.password:
                    raise
            async with self._logging_in:
                if self._metadata is metadata:  # Otherwise a concurrent call has logged in meanwhile.
                    await self.log_in()
            return await self._send(method, request, self._metadata)
        finally:
            self._calls -= 1
            if self._is_closing:
                await self.close()

    async def log_in(self) -> None:
        """Get a token, if there is a password and etcd wants one.

        Raises:
            StoreError: see `faults.py`.
        """
        if not self._settings.password:
            return
        request = rpc.AuthenticateRequest(name=self._settings.username, password=self._settings.password)
        metadata: tuple[tuple[str, str], ...] = _REQUIRE_LEADER
        with contextlib.suppress(AuthDisabled):
            metadata += (("token", (await self._send(_AUTHENTICATE, request, metadata)).token),)
        self._metadata = metadata

    async def close(self) -> None:
        """Close the channel once no call is in progress, because gRPC would cancel the tasks that wait for a call."""
        self._is_closing = True
        if not self._calls:
            await self._channel.close()

    async def _send(self, method: Method, request: Any, metadata: tuple[tuple[str, str], ...]) -> Any:
        try:
            return await self._methods[method](request.SerializeToString(), metadata=metadata)
        except grpc.aio.AioRpcError as error:
            raise fault_of(error.code(), error.details() or "") from None
        except grpc.aio.UsageError:
            raise Unreachable("the connection to etcd is closed") from None


def _open_channel(url: str, files: TlsFiles) -> grpc.aio.Channel:
    scheme, _, address = url.partition("://")
    target = f"unix:{address}" if scheme == "unix" else f"dns:///{address}"
    options = (*_OPTIONS, ("grpc.enable_http_proxy", int(has_proxy())))
    if scheme != "https":
        return grpc.aio.insecure_channel(target, options)
    authorities, chain, key = (text.encode() or None for text in files)
    return grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(authorities, key, chain), options)
