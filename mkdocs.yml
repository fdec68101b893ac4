site_name: Conclave
site_description: A secrets server with Vault's API, built as a Raft cluster
# The site loads nothing from other hosts, so it works on a closed network. That is why diagrams are text.
theme:
  name: material
  font: false
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.tabs
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle:
        icon: material/weather-night
        name: Switch to dark mode
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle:
        icon: material/weather-sunny
        name: Switch to light mode
extra_css:
  - site.css
plugins:
  - search
validation:
  nav:
    omitted_files: warn
    not_found: warn
  links:
    not_found: warn
    anchors: warn
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: "#"
nav:
  - Conclave: index.md
  - Tutorials:
      - Quick start: tutorials/quickstart.md
      - A tour of the web interface: tutorials/web-interface.md
      - Set up a production cluster: tutorials/setup.md
      - Kubernetes in fifteen minutes: tutorials/kubernetes.md
      - Your own certificate authority: tutorials/own-ca.md
      - Encrypt a database column: tutorials/encryption.md
  - Guides:
      - Secrets:
          - Secrets engines: guides/secrets/engines.md
          - Key/value secrets: guides/secrets/kv.md
          - Copy, move and compare secrets: guides/secrets/kv-trees.md
          - Generated values: guides/secrets/generated-values.md
          - Rotate a mount's own credential: guides/secrets/root-rotation.md
          - Keys in an HSM: guides/secrets/external-keys.md
          - Secrets in the web interface: guides/secrets/kv-pages.md
          - Accounts in databases: guides/secrets/databases.md
          - LDAP accounts: guides/secrets/ldap.md
          - MongoDB accounts: guides/secrets/mongodb.md
          - RabbitMQ accounts: guides/secrets/rabbitmq.md
          - AWS credentials: guides/secrets/aws.md
          - Azure service principals: guides/secrets/azure.md
          - Consul tokens: guides/secrets/consul.md
          - Nomad tokens: guides/secrets/nomad.md
          - Google Cloud tokens and keys: guides/secrets/gcp.md
          - Kubernetes service account tokens: guides/secrets/kubernetes.md
          - SSH without permanent keys: guides/secrets/ssh.md
          - Automatic certificates with ACME: guides/secrets/acme.md
          - One-time codes: guides/secrets/totp.md
          - Mounts: guides/secrets/mounts.md
      - Auth:
          - Auth methods: guides/auth/methods.md
          - Tokens and leases: guides/auth/tokens.md
          - Policies: guides/auth/policies.md
          - Approvals: guides/auth/approvals.md
          - Time-limited access: guides/auth/temporary-access.md
          - AppRole: guides/auth/approle.md
          - Single sign-on: guides/auth/single-sign-on.md
          - Log in from Google Cloud: guides/auth/gcp.md
          - Log in with GitHub: guides/auth/github.md
          - Log in with Okta: guides/auth/okta.md
          - Let pods log in: guides/auth/pods.md
          - Log in from AWS: guides/auth/aws.md
          - Log in from Azure: guides/auth/azure.md
          - Log in with a certificate: guides/auth/certificate-logins.md
          - Identity: guides/auth/identity.md
          - Namespaces: guides/auth/namespaces.md
      - Operate:
          - The cluster:
              - When something goes wrong: guides/operate/troubleshooting.md
              - Restarts and upgrades: guides/operate/upgrades.md
              - Cluster members: guides/operate/members.md
              - Use all cores: guides/operate/workers.md
              - Clocks: guides/operate/clocks.md
              - External systems: guides/operate/external-systems.md
              - Behind a reverse proxy: guides/operate/reverse-proxy.md
              - Quotas: guides/operate/quotas.md
              - Move from Vault or OpenBao: guides/operate/migration.md
          - Storage:
              - Choose a storage: guides/operate/storage.md
              - Run on PostgreSQL: guides/operate/postgresql.md
              - Run on etcd: guides/operate/etcd.md
              - Change the storage: guides/operate/changing-storage.md
              - Integrity: guides/operate/integrity.md
              - Repair a damaged state: guides/operate/repair.md
          - Monitoring:
              - Health, signals and logs: guides/operate/health.md
              - Dashboard and alerts: guides/operate/monitoring.md
              - Traces: guides/operate/traces.md
              - Audit: guides/operate/audit.md
              - Verify the audit log: guides/operate/audit-chain.md
              - Stale and expiring secrets: guides/operate/reports.md
              - Webhooks: guides/operate/webhooks.md
              - Count clients: guides/operate/usage.md
          - Keys and backups:
              - Keys: guides/operate/keys.md
              - Something has leaked: guides/operate/leak.md
              - Automatic unseal: guides/operate/auto-unseal.md
              - Backups: guides/operate/backups.md
              - Recover what was deleted: guides/operate/recovering.md
              - Buckets and directories: guides/operate/buckets.md
              - Replication: guides/operate/replication.md
          - Kubernetes:
              - Run on Kubernetes: guides/operate/kubernetes.md
              - Encrypt Kubernetes Secrets: guides/operate/kubernetes-secret-encryption.md
              - Sign Kubernetes' tokens: guides/operate/kubernetes-signer.md
      - Clients:
          - Run a program with secrets: guides/clients/run.md
          - Named servers and token helpers: guides/clients/servers.md
          - The client on a laptop: guides/clients/laptop.md
          - Agent and proxy: guides/clients/agent.md
          - Events: guides/clients/events.md
          - Terraform and client libraries: guides/clients/terraform.md
      - Plugins:
          - Install a plugin: guides/plugins/installing.md
          - Write a plugin: guides/plugins/writing.md
          - Test a plugin: guides/plugins/testing.md

  - Reference:
      - Configuration: reference/configuration.md
      - Command line: reference/cli.md
      - API:
          - reference/api/index.md
          - sys: reference/api/sys.md
          - Secrets engines:
              - aws: reference/api/secrets/aws.md
              - azure: reference/api/secrets/azure.md
              - consul: reference/api/secrets/consul.md
              - cubbyhole: reference/api/secrets/cubbyhole.md
              - database: reference/api/secrets/database.md
              - gcp: reference/api/secrets/gcp.md
              - identity: reference/api/secrets/identity.md
              - kubernetes: reference/api/secrets/kubernetes.md
              - kubernetes-signer: reference/api/secrets/kubernetes-signer.md
              - kv: reference/api/secrets/kv.md
              - kv-v2: reference/api/secrets/kv-v2.md
              - ldap: reference/api/secrets/ldap.md
              - nomad: reference/api/secrets/nomad.md
              - pki: reference/api/secrets/pki.md
              - rabbitmq: reference/api/secrets/rabbitmq.md
              - ssh: reference/api/secrets/ssh.md
              - totp: reference/api/secrets/totp.md
              - transit: reference/api/secrets/transit.md
          - Auth methods:
              - approle: reference/api/auth/approle.md
              - aws: reference/api/auth/aws.md
              - azure: reference/api/auth/azure.md
              - cert: reference/api/auth/cert.md
              - gcp: reference/api/auth/gcp.md
              - github: reference/api/auth/github.md
              - jwt and oidc: reference/api/auth/jwt.md
              - kubernetes: reference/api/auth/kubernetes.md
              - ldap: reference/api/auth/ldap.md
              - okta: reference/api/auth/okta.md
              - radius: reference/api/auth/radius.md
              - token: reference/api/auth/token.md
              - userpass: reference/api/auth/userpass.md
      - Event types: reference/events.md
      - The pki engine: reference/pki.md
      - The kubernetes-signer engine: reference/kubernetes-signer.md
      - Agent and proxy: reference/agent.md
      - conclave run: reference/run.md
      - The injector: reference/injector.md
      - The Kubernetes plugins: reference/kubernetes-plugins.md
      - Metrics: reference/metrics.md
      - Limits: reference/limits.md
      - Compatibility: reference/compatibility.md
      - Import: reference/import.md
      - Security: reference/security.md
      - Glossary: reference/glossary.md
      - Performance: reference/performance.md

  - Internals:
      - Architecture: internals/architecture.md
      - Consensus: internals/consensus.md
      - External stores: internals/external-stores.md
      - Storage: internals/storage.md
      - Writing an engine: internals/writing-an-engine.md
      - The web interface: internals/web-interface.md
      - Releases and stability: internals/releases.md
      - Testing: internals/testing.md
      - Simulation and faults: internals/faults.md
      - Benchmarks: internals/benchmarks.md
      - Decisions:
          - internals/adr/index.md
          - "0001: our own Raft core": internals/adr/0001-own-raft-instead-of-raftos.md
          - "0002: top-level packages": internals/adr/0002-top-level-packages.md
          - "0003: storage layout": internals/adr/0003-storage-layout.md
          - "0004: execution on the leader": internals/adr/0004-execution-on-the-leader.md
          - "0005: encrypted names": internals/adr/0005-encrypted-names.md
          - "0006: licence": internals/adr/0006-licence.md
          - "0007: the founding entry, and unlisted voters": internals/adr/0007-founding-entry-and-unlisted-voters.md
          - "0008: an append-only log": internals/adr/0008-append-only-log.md
          - "0009: restoring through the log": internals/adr/0009-restoring-through-the-log.md
          - "0010: certificates that renew themselves": internals/adr/0010-certificates-that-renew-themselves.md
          - "0011: recovering through the log": internals/adr/0011-recovering-through-the-log.md
          - "0012: forced restore of a snapshot": internals/adr/0012-forced-restore.md
          - "0013: one event loop a node": internals/adr/0013-one-event-loop-a-node.md
          - "0014: root key rotation": internals/adr/0014-root-key-rotation.md
          - "0015: one HTTP parser": internals/adr/0015-one-http-parser.md
          - "0016: pending leases": internals/adr/0016-pending-leases.md
          - "0017: automatic unseal": internals/adr/0017-automatic-unseal.md
          - "0018: client certificates": internals/adr/0018-client-certificates.md
          - "0019: namespaces": internals/adr/0019-namespaces.md
          - "0020: worker processes": internals/adr/0020-worker-processes.md
          - "0021: hot modules are not compiled": internals/adr/0021-compiling-hot-modules.md
          - "0022: three linked packages": internals/adr/0022-three-linked-packages.md
          - "0023: tuning that is left out": internals/adr/0023-tuning-that-is-left-out.md
          - "0024: search": internals/adr/0024-search.md
          - "0025: a server-rendered web interface": internals/adr/0025-a-server-rendered-interface.md
          - "0026: importing into a copy of the state": internals/adr/0026-importing-into-a-copy.md
          - "0027: a log and checkpoints in an external store": internals/adr/0027-external-stores.md
          - "0028: plugins are Python packages in the server's process": internals/adr/0028-plugins.md
          - "0029: events are rows in the replicated state": internals/adr/0029-event-log.md
          - "0030: audit chains per node and run, verified without the key": internals/adr/0030-audit-chain.md
          - "0031: read times are notes in memory": internals/adr/0031-read-times.md
          - "0032: small writes share a log entry": internals/adr/0032-shared-entries.md
          - "0033: standbys prepare writes": internals/adr/0033-standbys-prepare-writes.md
          - "0034: tokens of one second are stored together": internals/adr/0034-bucketed-tokens.md
          - "0035: conditions rank the members for leadership": internals/adr/0035-node-health.md
          - "0036: members compare digests of key ranges": internals/adr/0036-state-digests.md
          - "0037: the cluster's time is only for expiry": internals/adr/0037-clocks.md
          - "0038: workers append to audit files under a lock": internals/adr/0038-workers-write-audit-files.md
          - "0039: caches share one budget": internals/adr/0039-one-cache-budget.md
          - "0040: prepared writes prefetch their calls": internals/adr/0040-prefetched-calls.md
          - "0041: an archive is a chain of write sets": internals/adr/0041-archives.md
          - "0042: a secondary replays the archive": internals/adr/0042-replication.md
          - "0043: a release uses up its approval": internals/adr/0043-approvals.md
          - "0044: normalise, then authorize": internals/adr/0044-normalise-then-authorize.md
          - "0045: one level, and a scope for each": internals/adr/0045-levels-and-scopes.md
          - "0046: an archive's owners have generations": internals/adr/0046-generations.md
          - "0047: key epochs": internals/adr/0047-key-epochs.md
          - "0048: replacing the authority": internals/adr/0048-replacing-the-authority.md
          - "0049: each process accepts its own connections": internals/adr/0049-each-process-accepts.md
          - "0050: the leader calls the holders of external keys": internals/adr/0050-external-keys.md
