"""The result of a prefetched call, as its request carries it to the leader.

A keyed hash binds it to the request, the mount and the inputs of the call. So it is void after a change of a role or a
configuration, and a sealed member cannot make one.
"""

from hmac import compare_digest
from typing import Final, TypeVar

from msgspec import DecodeError, Struct, msgpack

import conclave
from conclave.core.context.request_context import RequestContext

S = TypeVar("S", bound=Struct)

AGE_NS_MAX: Final = 5 * 10**9
"""A call is repeated if it began longer ago, for example before an election."""
NO_RESULT: Final = b"-"
"""The receipt of a call that is left to the leader."""

_encode = msgpack.Encoder().encode
_decode = msgpack.Decoder(tuple[int, bytes, bytes]).decode


def receipt_of(context: RequestContext, inputs: object, result: Struct) -> bytes:
    """Return the value for `Request.prefetched`."""
    encoded = _encode(result)
    return _encode((context.now_ns, encoded, _tag(context, inputs, context.now_ns, encoded)))


def result_in(context: RequestContext, inputs: object, as_type: type[S]) -> S | None:
    """Return the result in a request's receipt, if that is recent and for these inputs."""
    try:
        time_ns, encoded, tag = _decode(context.request.prefetched)
        if abs(context.now_ns - time_ns) > AGE_NS_MAX or not compare_digest(
            tag, _tag(context, inputs, time_ns, encoded)
        ):
            return None
        return msgpack.decode(encoded, type=as_type)
    except DecodeError:
        return None


def _tag(context: RequestContext, inputs: object, time_ns: int, result: bytes) -> bytes:
    bound = (conclave.__version__, context.request.id, context.mount.uuid, inputs, time_ns, result)
    return context.view.barrier.child_key(b"prefetched call.", _encode(bound))
