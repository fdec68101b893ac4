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
  - Quick start: quickstart.md
  - Run it:
      - Set up a production cluster: setup.md
      - Automatic unseal: auto-unseal.md
      - Kubernetes in fifteen minutes: kubernetes.md
      - Move from the Vault or OpenBao chart: kubernetes-migration.md
      - Secrets engines and auth methods: engines.md
      - Single sign-on: single-sign-on.md
      - Let pods log in: pods.md
      - Log in with a certificate: certificate-logins.md
      - Who can read this secret?: access.md
      - Mounts, plugins and usage: mounts.md
      - Namespaces: namespaces.md
      - Quotas: quotas.md
      - Identity: identity.md
      - Accounts in databases: databases.md
      - Agent and proxy: agent.md
      - SSH without permanent keys: ssh.md
      - Encrypt a database column: encryption.md
      - Your own certificate authority in ten minutes: own-ca.md
      - Automatic certificates with ACME: acme.md
      - Operations: operations.md
      - Use all cores: workers.md
      - When something goes wrong: troubleshooting.md
      - Security: security.md
      - Performance: performance.md
      - Missed speed goals: speed-goals.md
      - Performance of logins, certificates and signatures: engine-performance.md
  - Look it up:
      - Configuration: configuration.md
      - Command line: cli.md
      - API: api.md
      - The pki engine: pki.md
      - Metrics: metrics.md
      - The injector: injector.md
      - Compatibility: compatibility.md
  - Understand and extend it:
      - Architecture: architecture.md
      - Consensus: consensus.md
      - Storage: storage.md
      - Writing an engine: writing-an-engine.md
  - Decisions:
      - "0001: our own Raft core": adr/0001-own-raft-instead-of-raftos.md
      - "0002: rooms and the package": adr/0002-rooms-and-the-package.md
      - "0003: storage layout": adr/0003-storage-layout.md
      - "0004: execution on the leader": adr/0004-execution-on-the-leader.md
      - "0005: the sealed tree": adr/0005-sealed-tree.md
      - "0006: licence": adr/0006-licence.md
      - "0007: the founding entry, and votes of certified nodes": adr/0007-founding-entry-and-certified-strangers.md
      - "0008: an append-only log": adr/0008-append-only-log.md
      - "0009: restoring through the log": adr/0009-restoring-through-the-log.md
      - "0010: certificates that renew themselves": adr/0010-certificates-that-renew-themselves.md
      - "0011: recovering through the log": adr/0011-recovering-through-the-log.md
      - "0012: a snapshot with other keys takes everything": adr/0012-a-snapshot-with-other-keys-takes-everything.md
      - "0013: one event loop a node": adr/0013-one-event-loop-a-node.md
      - "0014: a new root key": adr/0014-a-new-root-key.md
      - "0015: one reader of HTTP": adr/0015-one-reader-of-http.md
      - "0016: a lease before the work": adr/0016-a-lease-before-the-work.md
      - "0017: automatic unseal": adr/0017-automatic-unseal.md
      - "0018: client certificates": adr/0018-client-certificates.md
      - "0019: namespaces": adr/0019-namespaces.md
      - "0020: worker processes": adr/0020-worker-processes.md
      - "0021: hot modules are not compiled": adr/0021-compiling-hot-modules.md
