"""A node's seal and its external keys share one transit engine."""

import pytest

from conclave.system.external_keys.calls import SEALS_KEY
from tests.e2e.seals.drill import drilled

pytestmark = pytest.mark.suite("external_keys")
CONFIG = "sys/external-keys/configs/central"


def test_the_keys_of_removed_seal_blocks_cannot_be_linked(tmp_path):
    with drilled("transit", tmp_path, names="a") as drill:
        service, (node,) = drill.service, drill.nodes
        for name in ("orders", "earlier"):
            service.node.request("POST", f"transit/keys/{name}", {}, service.root)
        drill.type = "shamir"
        # The second block names a seal from before the record.
        for block in (service.block(disabled="true"), service.block(disabled="true", key_name="earlier"), ""):
            drill.configure(seal=block)
            drill.restart([node])
            drill.check()

        def link(address, name):
            fields = {"plugin": "transit", "address": address, "token": service.root, "tls_skip_verify": True}
            drill.must("POST", CONFIG, fields)
            return node.request("POST", f"{CONFIG}/keys/{name}", {"name": name, "version": 1}, drill.token)

        refusal = (400, {"errors": [f"verification failed: {SEALS_KEY}"]})
        assert link(service.keys["address"], "unseal") == refusal
        assert link(service.keys["address"], "earlier") == refusal
        assert "non_seal_keys" in str(link(service.node.address, "unseal"))
        assert link(service.node.address, "orders")[0] == 204
        assert "record of seals" not in drill.logs()
