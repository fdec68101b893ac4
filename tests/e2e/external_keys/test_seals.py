"""The key of a node's own seal is linked as an external key."""

import base64
import re
from contextlib import closing

import pytest

from conclave.storage.barrier.seal import ROOT_KEY_KEY, SEAL_CONFIG_KEY, SealConfig, unwrap_root_key
from conclave.storage.state.store import LmdbState
from tests.e2e.seals.drill import Drill
from tests.e2e.seals.services import SECRET, key_service
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("external_keys")
CONFIG = "sys/external-keys/configs/shared"


@pytest.fixture(params=["transit", "pkcs11"])
def drill(request, tmp_path):
    with key_service(request.param, tmp_path) as service:
        if service.type == "transit":
            config, key = {"address": service.node.address, "token": service.root}, {"name": "unseal", "version": 1}
        else:
            service.environment["BAO_PKCS11_ALIASES"] = f"softhsm={service.keys['lib']}"
            config, key = {"lib": "softhsm", "token_label": "conclave", "pin": SECRET}, {"label": "unseal"}
        with Drill(tmp_path, service, 0, "a", "") as started:
            started.begin()
            started.must("POST", "sys/mounts/transit", {"type": "transit"})
            started.must("POST", CONFIG, {"plugin": service.type, **config})
            started.must("POST", f"{CONFIG}/keys/unseal", key)
            started.must("POST", f"{CONFIG}/keys/unseal/grants/transit")
            started.must("POST", "transit/keys/linked", {"type": "external-key", "external_key_ref": "shared:unseal"})
            yield started


def clear_record(node, key):
    def read():
        with closing(LmdbState(node.data / "state", is_guest=True)) as state:
            return state.get(key)

    return wait_until(read, "the record is on disk")


def test_the_stored_key_decrypts_only_if_the_node_lists_its_key(drill):
    (node,) = drill.nodes
    stored = SealConfig.decode(clear_record(node, SEAL_CONFIG_KEY)).stored_key.ciphertext
    sealed = {"ciphertext": (stored if drill.type == "transit" else b"vault:v1:" + base64.b64encode(stored)).decode()}

    def use(action, fields):
        return drill.must("POST", f"transit/{action}/linked", fields)["data"]

    for action in ("decrypt", "rewrap"):
        path = f"transit/{action}/linked"
        status, refusal = node.request("POST", path, sealed, drill.token)
        (item,) = node.request("POST", path, {"batch_input": [sealed]}, drill.token)[1]["data"]["batch_results"]
        assert status == 400
        assert list(filter(None, item.values())) == refusal["errors"]
        (entry,) = re.findall(r'add "(\S+)" to non_seal_keys', item["error"])
    data_key = use("datakey/plaintext", {})
    wrapped = [{"ciphertext": data_key["ciphertext"]}]
    wrapped.append({"ciphertext": use("rewrap", wrapped[0])["ciphertext"]})
    assert {use("decrypt", each)["plaintext"] for each in wrapped} == {data_key["plaintext"]}

    drill.configure(more_config=f'non_seal_keys = ["{entry}"]')
    drill.restart([node])
    drill.check()

    assert {use("decrypt", each)["plaintext"] for each in wrapped} == {data_key["plaintext"]}
    assert unwrap_root_key(base64.b64decode(use("decrypt", sealed)["plaintext"]), clear_record(node, ROOT_KEY_KEY))
