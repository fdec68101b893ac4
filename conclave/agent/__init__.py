"""The agent and the proxy: HTTP clients of a server that run next to an application (`docs/guides/clients/agent.md`).

Start with `assembly.py`, which connects the parts: `auth/` keeps a valid token, `templates/` renders secrets, and `proxy/`
forwards and caches the requests of applications. All three reach the server through `upstream.py`, and
`failover.py` chooses among its nodes. `subscription.py` tells the templates and the proxy of changes.
The Kubernetes plugins use the same `process.py`, configuration and auto-auth.

One agent runs for each application, so memory matters more than throughput. It uses threads and the standard library's HTTP,
and imports cryptography and YAML only if the configuration needs them.
"""
