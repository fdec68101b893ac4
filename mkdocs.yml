site_name: Conclave
site_description: A secrets server with Vault's API, built consensus-first
docs_dir: docs
site_dir: site
theme:
  name: mkdocs
  highlightjs: false
validation:
  nav:
    omitted_files: warn
    not_found: warn
  links:
    not_found: warn
    anchors: warn
markdown_extensions:
  - tables
  - fenced_code
  - toc:
      permalink: "#"
nav:
  - Conclave: index.md
  - Quick start: tutorials/quickstart.md
  - Run it:
      - Set up a production cluster: tutorials/setup.md
      - Automatic unseal: guides/operate/auto-unseal.md
      - Kubernetes in fifteen minutes: tutorials/kubernetes.md
      - Run on Kubernetes: guides/operate/kubernetes.md
      - Move from Vault or OpenBao: guides/operate/migration.md
      - Secrets engines: guides/secrets/engines.md
      - Key/value secrets: guides/secrets/kv.md
      - LDAP accounts: guides/secrets/ldap.md
      - RabbitMQ accounts: guides/secrets/rabbitmq.md
      - Kubernetes service account tokens: guides/secrets/kubernetes.md
      - One-time codes: guides/secrets/totp.md
      - Auth methods: guides/auth/methods.md
      - Tokens and leases: guides/auth/tokens.md
      - Single sign-on: guides/auth/single-sign-on.md
      - Let pods log in: guides/auth/pods.md
      - Log in with a certificate: guides/auth/certificate-logins.md
      - Policies: guides/auth/policies.md
      - Mounts, plugins and usage: guides/secrets/mounts.md
      - Namespaces: guides/auth/namespaces.md
      - Quotas: guides/operate/quotas.md
      - Identity: guides/auth/identity.md
      - Accounts in databases: guides/secrets/databases.md
      - Agent and proxy: guides/clients/agent.md
      - SSH without permanent keys: guides/secrets/ssh.md
      - Encrypt a database column: tutorials/encryption.md
      - Your own certificate authority in ten minutes: tutorials/own-ca.md
      - Automatic certificates with ACME: guides/secrets/acme.md
      - Health, signals and logs: guides/operate/health.md
      - Restarts and upgrades: guides/operate/upgrades.md
      - Cluster members: guides/operate/members.md
      - Audit: guides/operate/audit.md
      - Backups: guides/operate/backups.md
      - Keys: guides/operate/keys.md
      - Use all cores: guides/operate/workers.md
      - When something goes wrong: guides/operate/troubleshooting.md
      - Security: reference/security.md
      - Performance: reference/performance.md
      - Missed speed goals: reference/speed-goals.md
      - Performance of logins, certificates and signatures: reference/engine-performance.md
  - Look it up:
      - Configuration: reference/configuration.md
      - Command line: reference/cli.md
      - API: reference/api.md
      - The pki engine: reference/pki.md
      - Metrics: reference/metrics.md
      - Agent and proxy: reference/agent.md
      - The injector: reference/injector.md
      - Limits: reference/limits.md
      - Compatibility: reference/compatibility.md
  - Understand and extend it:
      - Architecture: internals/architecture.md
      - Consensus: internals/consensus.md
      - Storage: internals/storage.md
      - Writing an engine: internals/writing-an-engine.md
      - Testing: internals/testing.md
      - Benchmarks: internals/benchmarks.md
  - Decisions:
      - "0001: our own Raft core": internals/adr/0001-own-raft-instead-of-raftos.md
      - "0002: rooms and the package": internals/adr/0002-rooms-and-the-package.md
      - "0003: storage layout": internals/adr/0003-storage-layout.md
      - "0004: execution on the leader": internals/adr/0004-execution-on-the-leader.md
      - "0005: the sealed tree": internals/adr/0005-sealed-tree.md
      - "0006: licence": internals/adr/0006-licence.md
      - "0007: the founding entry, and votes of certified nodes": internals/adr/0007-founding-entry-and-certified-strangers.md
      - "0008: an append-only log": internals/adr/0008-append-only-log.md
      - "0009: restoring through the log": internals/adr/0009-restoring-through-the-log.md
      - "0010: certificates that renew themselves": internals/adr/0010-certificates-that-renew-themselves.md
      - "0011: recovering through the log": internals/adr/0011-recovering-through-the-log.md
      - "0012: a snapshot with other keys takes everything": internals/adr/0012-a-snapshot-with-other-keys-takes-everything.md
      - "0013: one event loop a node": internals/adr/0013-one-event-loop-a-node.md
      - "0014: a new root key": internals/adr/0014-a-new-root-key.md
      - "0015: one reader of HTTP": internals/adr/0015-one-reader-of-http.md
      - "0016: a lease before the work": internals/adr/0016-a-lease-before-the-work.md
      - "0017: automatic unseal": internals/adr/0017-automatic-unseal.md
      - "0018: client certificates": internals/adr/0018-client-certificates.md
      - "0019: namespaces": internals/adr/0019-namespaces.md
      - "0020: worker processes": internals/adr/0020-worker-processes.md
      - "0021: hot modules are not compiled": internals/adr/0021-compiling-hot-modules.md
