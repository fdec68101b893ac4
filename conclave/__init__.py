"""Conclave: a secrets server with Vault's API, run as a consensus-first cluster.

The packages, highest first; each imports only those below it (`docs/internals/architecture.md` has the diagram):

* `cli`, `testing`: commands, flags and output; a server in memory, which tests import as `conclave.sdk.testing`
* `setup`: a new machine's files and service
* `server`, `kubernetes`, `migration`: a node; the injector and the plugins of kube-apiserver; reading Vault's data
* `agent`: the agent and the proxy, whose logins and failover those plugins use
* `workers`: the server's worker processes
* `api`: HTTP
* `plugins`: adds the plugins of installed packages to the registries of the next line
* `system`, `engines`, `methods`: `sys/`, secrets engines and auth methods
* `core`: the request path and the server's own state: mounts, tokens, policies, leases, audit
* `providers`, `status`, beside `core`: the APIs of vendors; the faults of a cluster
* `sdk`, `config`, `client`: all that an engine imports; the configuration; an HTTP client for Vault's API
* `cluster`, `telemetry`: consensus; logs and metrics
* `storage`: the log, the state, the barrier and snapshots
* `crypto`, `formats`: functions without state

`api`, `cluster` and `storage` are links to directories at the top of the repository (ADR 0022).
"""

__version__ = "0.7.0.dev0"

BUILD_DATE = "2027-01-08T00:00:00Z"
"""The date of this version, for builds without a known commit (`revision.py`)."""

API_VERSION = "2.7.2"
"""The release of OpenBao whose API this server has."""

SERVED_VERSION = f"{API_VERSION}+conclave.{__version__}"
"""The version reported to clients, which compare it with those of Vault's and OpenBao's releases to learn what the server
supports. The program's own version follows the plus sign, which comparisons ignore (semver.org)."""
