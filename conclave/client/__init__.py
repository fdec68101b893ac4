"""The HTTP client for Vault's API, used by the command line, the agent, and nodes that join a cluster.

`connection.py` sends and receives. Each user has its own rules for retries and messages; `api.py` has those of
the command line, with Vault's operations. `cloud_logins` gets a machine's proof of identity from its cloud.
`named_servers.py` and `stored_token.py` have the files in the user's home.
"""
