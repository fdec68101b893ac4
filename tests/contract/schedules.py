"""What the clouds' tests of a scheduled rotation share."""

from conclave.sdk.root_credentials.credential import KEPT
from conclave.testing.contract.server import TrialServer


def check_schedule(contract, path):
    """The credential rotates twice, although its first configuration is written again after each time."""
    written = {}

    class Recording(TrialServer):
        def write(self, path, fields=None, **more):
            written.setdefault(path, fields)
            return super().write(path, fields, **more)

    contract.reset()
    with Recording() as vault:
        contract.set_up(vault)
        vault.write(path, {"rotation_period": "2h"})
        vault.record_events()
        for _ in range(2):
            for seconds in (7201, 61, 600):
                vault.advance(seconds)
            assert [each.type.partition("/")[2] for each in vault.take_events()] == ["root-rotate"]
            assert vault.write(path, written[path]).warnings == [KEPT]
        assert vault.read(path).data["rotation_period"] == 7200
