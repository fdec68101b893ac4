"""A server in memory, for the tests of plugins and of Conclave itself. Its public name is `conclave.sdk.testing`.

Start with `server.py` and `client.py`, the public interface. `vault.py` builds the real node on the fake consensus of
`replica.py`. `contract/` adds faults to the calls of an engine. Only `fixtures.py` needs pytest.
`process.py` starts a real server, for the tests of applications.
"""
