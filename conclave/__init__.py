"""Conclave: a secrets server with Vault's API, run as a consensus-first cluster.

The packages, from the client inwards (`docs/architecture.md` has the picture):

* `cli`      the command line, an ordinary HTTP client
* `api`      HTTP: the fast lane, the Starlette application, envelopes
* `core`     the vault: request pipeline, mounts, tokens, policies, leases
* `engines`  secrets engines, one file or folder each; `methods`: auth methods
* `cluster`  consensus: the pure Raft core, the node, transport, membership
* `storage`  durable storage: log and state on disk, overlay, barrier, sealed tree

Each package is a top-level folder of the repository; the links in this folder combine them
(`docs/adr/0002-rooms-and-the-package.md`).
"""

__version__ = "0.2.0.dev0"

BUILD_DATE = "2026-12-26T00:00:00Z"
"""The date of this version, for builds without a known commit (`revision.py`)."""

API_VERSION = "2.7.2"
"""The release of OpenBao whose API this server has."""

SERVED_VERSION = f"{API_VERSION}+conclave.{__version__}"
"""The version reported to clients, which compare it with those of Vault's and OpenBao's releases to learn what the server
supports. The program's own version follows the plus sign, which comparisons ignore (semver.org)."""
