"""What takes long in transit is done in a thread, a piece at a time; base64 as people paste it."""

import asyncio
import base64
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec
import pytest

from conclave.engines.transit import batches, keyset
from conclave.engines.transit.batches import ITEMS_MAX, PIECE_MICROSECONDS
from conclave.engines.transit.crypt import Decrypt, Encrypt, Item
from conclave.engines.transit.engine import Transit
from conclave.engines.transit.keyset import Key
from conclave.engines.transit.primitives import KEY_TYPES
from conclave.engines.transit.sign import Hash, Hmac, Sign, Verify
from conclave.sdk.engine import Operation, Response
from tests.clients import client
from tests.support.fakes import FakeContext, data_of, request_for

HELLO = base64.b64encode(b"hello").decode()


class Threads(FakeContext):
    """A context that counts what is done in threads."""

    pieces = 0

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        self.pieces += 1
        return work()


def context_with_key(kind: str, body: Any) -> Any:
    """Return the context of a request with this body, in whose mount there is a key k. It stands for a `MountContext`."""
    ctx = Threads(request=request_for(Operation.UPDATE, "transit/x/k", body))
    keyset.save(ctx, Key("k", kind, {1: keyset.new_version(ctx, KEY_TYPES[kind])}))
    return ctx


def finished(response: Response | Coroutine[Any, Any, Response]) -> Any:
    """Return the data of a response that waits."""
    assert not isinstance(response, Response), "this takes too long for the event loop"
    return data_of(asyncio.run(response))


def raw(items: list[Any]) -> Any:
    return msgspec.Raw(msgspec.json.encode(items))


@pytest.mark.parametrize("kind", ["rsa-2048", "ecdsa-p521", "ed25519"])
def test_a_batch_of_signatures_is_made_in_a_thread_in_pieces(kind: str) -> None:
    ctx = context_with_key(kind, {})
    count = PIECE_MICROSECONDS // KEY_TYPES[kind].private_microseconds + 1

    response = Transit().sign(ctx, "k", Sign(batch_input=raw([{"input": HELLO}] * count)))

    signed = finished(response)["batch_results"]
    assert len(signed) == count
    assert ctx.pieces == 2


def test_one_rsa_signature_is_made_in_a_thread() -> None:
    ctx = context_with_key("rsa-2048", {})

    assert finished(Transit().sign(ctx, "k", Sign(input=HELLO)))["key_version"] == 1


@pytest.mark.parametrize(
    "begin",
    [
        lambda ctx: Transit().encrypt(ctx, "k", Encrypt(batch_input=raw([{"plaintext": HELLO}] * ITEMS_MAX))),
        lambda ctx: Transit().decrypt(ctx, "k", Decrypt(batch_input=raw([{"ciphertext": HELLO}] * ITEMS_MAX))),
        lambda ctx: Transit().hmac(ctx, "k", Hmac(batch_input=raw([{"input": HELLO}] * ITEMS_MAX))),
        lambda ctx: Transit().verify(ctx, "k", Verify(batch_input=raw([{"input": HELLO, "hmac": "x"}] * ITEMS_MAX))),
    ],
)
def test_every_long_batch_is_worked_on_in_pieces(begin: Callable[[FakeContext], Any]) -> None:
    ctx = context_with_key("aes256-gcm96", {})

    assert len(finished(begin(ctx))["batch_results"]) == ITEMS_MAX
    assert ctx.pieces > 1


@pytest.mark.parametrize(
    "begin",
    [
        lambda ctx, text: Transit().encrypt(ctx, "k", Encrypt(plaintext=text)),
        lambda ctx, text: Transit().hmac(ctx, "k", Hmac(input=text)),
        lambda ctx, text: Transit().hash(ctx, Hash(input=text)),
    ],
)
def test_one_long_value_is_worked_on_in_a_thread(begin: Callable[[FakeContext, str], Any]) -> None:
    text = base64.b64encode(bytes(1 << 21)).decode()
    ctx = context_with_key("aes256-gcm96", {"plaintext": text})

    assert finished(begin(ctx, text))
    assert ctx.pieces == 1


def test_a_small_request_is_answered_at_once() -> None:
    ctx = context_with_key("aes256-gcm96", {"plaintext": HELLO})

    response = Transit().encrypt(ctx, "k", Encrypt(plaintext=HELLO))

    assert isinstance(response, Response)


def test_a_long_batch_for_a_key_that_is_not_there_makes_the_key() -> None:
    with client() as vault:
        vault.write("sys/mounts/transit", {"type": "transit"})
        plain = [{"plaintext": HELLO, "reference": str(number)} for number in range(500)]

        sealed = data_of(vault.write("transit/encrypt/new", {"batch_input": plain}))["batch_results"]
        opened = data_of(vault.write("transit/decrypt/new", {"batch_input": sealed}))["batch_results"]

        assert opened == plain


def test_an_item_that_cannot_be_decrypted_has_an_error_and_an_empty_plaintext() -> None:
    ctx = context_with_key("aes256-gcm96", {})

    response = Transit().decrypt(ctx, "k", Decrypt(batch_input=raw([{"ciphertext": "vault:v1:AAAA"}])))

    assert isinstance(response, Response)
    assert data_of(response)["batch_results"] == [
        {"plaintext": "", "error": "invalid ciphertext length", "reference": ""}
    ]


def test_a_null_in_an_item_is_as_if_it_was_not_sent() -> None:
    items = batches.parse_items(raw([{"plaintext": HELLO, "context": None}]), Item, [("plaintext", "encrypt")])

    assert items is not None
    assert (items[0].plaintext, items[0].context) == (HELLO, "")
