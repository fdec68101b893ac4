"""The stored response to the last share of a rekeying."""

import pytest

from conclave.cluster.features import PROTOCOL, Feature
from conclave.core.state.local_records import REKEY_RESULT
from conclave.core.state.view import AREA_CLUSTER
from tests.support.fakes import data_of, on_loop, started_standby, started_vault
from tests.support.forgeries.members import store_as_older_release


@pytest.mark.parametrize(("protocol", "is_readable"), [(PROTOCOL, False), (Feature.REPLICATION.version - 1, True)])
@on_loop
async def test_the_keyring_opens_the_new_shares_only_beside_an_older_member(protocol, is_readable):
    async with started_vault() as fake, started_standby(fake) as standby:
        assert fake.made is not None
        standby.replica.protocol = protocol
        await store_as_older_release(fake)
        nonce = data_of(await fake.write("sys/rekey/init", {"secret_shares": 1, "secret_threshold": 1}))["nonce"]
        entered = {"key": fake.made.shares_hex[0], "nonce": nonce}

        (share,) = data_of(await fake.write("sys/rekey/update", entered))["keys"]

        assert (share.encode() in (fake.view().area(AREA_CLUSTER).get(REKEY_RESULT) or b"")) == is_readable
        assert data_of(await fake.write("sys/rekey/update", entered))["keys"] == [share]
