import asyncio

import pytest
from conclave_example.passphrase import Passphrase

from conclave.sdk.seals import SealBlock, SealFailed

UNSEAL_KEY = bytes(range(32))


def seal(passphrase):
    return Passphrase(SealBlock("passphrase", {"passphrase": passphrase}))


def test_only_the_same_passphrase_decrypts_the_unseal_key():
    stored = asyncio.run(seal("correct horse").store(UNSEAL_KEY))

    assert asyncio.run(seal("correct horse").fetch(stored)) == UNSEAL_KEY
    with pytest.raises(SealFailed, match="the passphrase is wrong"):
        asyncio.run(seal("battery staple").fetch(stored))


def test_the_passphrase_is_required():
    with pytest.raises(SealFailed, match="set passphrase"):
        seal("")
