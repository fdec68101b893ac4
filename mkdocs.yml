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
not_in_nav: /internals/adr/0*.md  # Their index lists them.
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
          - Engines and mounts:
              - Choose a secrets engine: guides/secrets/engines.md
              - Enable, tune and move a mount: guides/secrets/mounts.md
          - Key/value:
              - Store key/value secrets: guides/secrets/kv.md
              - Copy, move and compare secrets: guides/secrets/kv-trees.md
              - Find a secret: guides/secrets/kv-search.md
              - Export and import secrets: guides/secrets/kv-export.md
              - Generate and rotate random values: guides/secrets/generated-values.md
          - Keys and certificates:
              - Encrypt and sign with transit: guides/secrets/transit.md
              - Issue TLS certificates: guides/secrets/pki.md
              - Issue certificates with ACME: guides/secrets/acme.md
              - Log in with SSH certificates: guides/secrets/ssh.md
              - Check one-time codes: guides/secrets/totp.md
              - Use keys in an HSM: guides/secrets/external-keys.md
          - Accounts in other systems:
              - Issue database accounts: guides/secrets/databases.md
              - Issue MongoDB accounts: guides/secrets/mongodb.md
              - Manage LDAP accounts: guides/secrets/ldap.md
              - Issue RabbitMQ accounts: guides/secrets/rabbitmq.md
              - Issue AWS credentials: guides/secrets/aws.md
              - Issue Azure service principals: guides/secrets/azure.md
              - Issue Google Cloud tokens and keys: guides/secrets/gcp.md
              - Issue Kubernetes service account tokens: guides/secrets/kubernetes.md
              - Issue Consul tokens: guides/secrets/consul.md
              - Issue Nomad tokens: guides/secrets/nomad.md
              - Rotate a mount's own credential on a schedule: guides/secrets/root-rotation.md
      - Auth:
          - Logins for people:
              - Choose an auth method: guides/auth/methods.md
              - Set up single sign-on: guides/auth/single-sign-on.md
              - Log in with LDAP or Active Directory: guides/auth/ldap.md
              - Log in with RADIUS: guides/auth/radius.md
              - Log in with GitHub: guides/auth/github.md
              - Log in with Okta: guides/auth/okta.md
              - Require a one-time code at login: guides/auth/mfa.md
          - Logins for programs:
              - Log in with AppRole: guides/auth/approle.md
              - Let pods log in: guides/auth/pods.md
              - Let CI jobs log in: guides/auth/ci-jobs.md
              - Log in from AWS: guides/auth/aws.md
              - Log in from Azure: guides/auth/azure.md
              - Log in from Google Cloud: guides/auth/gcp.md
              - Log in with a certificate: guides/auth/certificate-logins.md
          - Access:
              - Give access: guides/auth/grants.md
              - Write a policy: guides/auth/policies.md
              - Check what a policy allows: guides/auth/checking-policies.md
              - Manage tokens: guides/auth/tokens.md
              - Renew and revoke leases: guides/auth/leases.md
              - Require an approval: guides/auth/approvals.md
              - Grant time-limited access: guides/auth/temporary-access.md
          - Identity and namespaces:
              - Manage entities and groups: guides/auth/identity.md
              - When somebody leaves: guides/auth/leaving.md
              - Prove an identity to another service: guides/auth/identity-tokens.md
              - Sign in to other applications: guides/auth/oidc-provider.md
              - Give a team a namespace: guides/auth/namespaces.md
              - Give a namespace its own key: guides/auth/sealed-namespaces.md
      - Operate:
          - The cluster:
              - Upgrade a cluster: guides/operate/upgrades.md
              - Roll back an upgrade: guides/operate/rollback.md
              - Set up a cluster by hand: guides/operate/manual-setup.md
              - Add and remove nodes: guides/operate/members.md
              - Manage the systemd service: guides/operate/service.md
              - Tune workers and caches: guides/operate/workers.md
              - Manage listener certificates: guides/operate/certificates.md
              - Run behind a reverse proxy: guides/operate/reverse-proxy.md
              - Connect to external systems: guides/operate/external-systems.md
              - Limit requests and leases: guides/operate/quotas.md
              - Move from Vault or OpenBao: guides/operate/migration.md
          - Backups and replication:
              - Back up continuously: guides/operate/backups.md
              - Configure a bucket or a directory: guides/operate/buckets.md
              - Work with snapshot files: guides/operate/snapshots.md
              - Recover what was deleted: guides/operate/recovering.md
              - Replicate to another region: guides/operate/replication.md
              - Return to the old primary: guides/operate/failback.md
          - Keys and seals:
              - Rotate the encryption keys: guides/operate/keys.md
              - Change the key shares: guides/operate/key-shares.md
              - Unseal automatically: guides/operate/auto-unseal.md
              - Change the seal: guides/operate/changing-seal.md
              - Set up nodes from a script: guides/operate/unattended-setup.md
              - Initialise a cluster from its configuration: guides/operate/self-initialisation.md
          - Storage:
              - Choose a storage: guides/operate/storage.md
              - Run on PostgreSQL: guides/operate/postgresql.md
              - Run on etcd: guides/operate/etcd.md
              - Change the storage: guides/operate/changing-storage.md
          - Monitoring:
              - Set up health checks: guides/operate/health.md
              - Set up the dashboard and alerts: guides/operate/monitoring.md
              - Trace slow requests: guides/operate/traces.md
              - Keep an audit log: guides/operate/audit.md
              - Verify the audit log: guides/operate/audit-chain.md
              - Find expiring and overdue secrets: guides/operate/reports.md
              - Find unused secrets and roles: guides/operate/unused-secrets.md
              - Send events to a webhook: guides/operate/webhooks.md
              - Count clients: guides/operate/usage.md
          - Kubernetes:
              - Run on Kubernetes: guides/operate/kubernetes.md
              - Back up a Helm release: guides/operate/kubernetes-backups.md
              - Run the chart on PostgreSQL or etcd: guides/operate/kubernetes-stores.md
              - Move from the Vault or OpenBao chart: guides/operate/migration-chart.md
              - Prepare a control plane for Conclave: guides/operate/kubernetes-plugins.md
              - Encrypt Kubernetes Secrets: guides/operate/kubernetes-secret-encryption.md
              - Rotate the key of Kubernetes Secrets: guides/operate/kubernetes-kms-keys.md
              - Sign Kubernetes' tokens: guides/operate/kubernetes-signer.md
              - Control service account tokens: guides/operate/kubernetes-tokens.md
      - Pods:
          - Give pods their secrets: guides/pods/index.md
          - Use Vault Secrets Operator: guides/pods/vault-secrets-operator.md
          - Use External Secrets Operator: guides/pods/external-secrets.md
          - Mount secrets with the CSI provider: guides/pods/csi.md
          - Get certificates with cert-manager: guides/pods/cert-manager.md
      - Clients:
          - Install the client on a laptop: guides/clients/laptop.md
          - Work with several servers: guides/clients/servers.md
          - Run a program with secrets: guides/clients/run.md
          - Deliver secrets with the agent: guides/clients/agent.md
          - Send requests through the proxy: guides/clients/proxy.md
          - Subscribe to events: guides/clients/events.md
          - Use Terraform: guides/clients/terraform.md
          - Use the HTTP API: guides/clients/http.md
          - Use secrets in Python: guides/clients/python.md
          - Prepare the server for an application: guides/clients/applications.md
          - Use secrets in Go: guides/clients/go.md
          - Use secrets in Java: guides/clients/java.md
          - Use secrets in Node.js: guides/clients/node.md
          - Test your application: guides/clients/testing.md
      - Plugins:
          - Install a plugin: guides/plugins/installing.md
          - Write a plugin: guides/plugins/writing.md
          - Test a plugin: guides/plugins/testing.md
          - Check a plugin for common faults: guides/plugins/checks.md
  - Emergencies:
      - When something goes wrong: guides/operate/troubleshooting.md
      - A node is sealed: guides/emergencies/sealed.md
      - The cluster has no leader: guides/emergencies/no-leader.md
      - A node is down or lost: guides/emergencies/node-lost.md
      - A majority is lost: guides/emergencies/majority-lost.md
      - The cluster or its data is lost: guides/emergencies/restore.md
      - The primary cluster is lost: guides/emergencies/promote.md
      - Something has leaked: guides/operate/leak.md
      - Nobody has a valid token: guides/emergencies/locked-out.md
      - A node is unhealthy: guides/emergencies/node-unhealthy.md
      - A node's data is corrupt: guides/emergencies/state-corrupt.md
      - A clock is wrong: guides/emergencies/clock-wrong.md
      - The cluster is slow, or keeps changing leaders: guides/emergencies/slow.md
      - A node does not join: guides/emergencies/cannot-join.md
      - PostgreSQL or etcd is unavailable: guides/emergencies/store-unavailable.md
      - The audit log cannot be written: guides/emergencies/audit-fails.md
      - Backups fail: guides/emergencies/backup-fails.md
      - The secondary does not follow: guides/emergencies/replication-fails.md
      - An external system fails: guides/emergencies/external-system-fails.md
      - A webhook does not deliver: guides/emergencies/webhook-fails.md
      - Secrets are overdue: guides/emergencies/secrets-overdue.md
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
      - Limits: reference/limits.md
      - Compatibility: reference/compatibility.md
      - Tested clients: reference/clients.md
      - Security: reference/security.md
      - Glossary: reference/glossary.md
      - Earlier releases: reference/changelog-earlier.md
      - Running a cluster:
          - Health, integrity and overload: reference/health.md
          - Clocks: reference/clocks.md
          - Storage guarantees: reference/storage.md
          - Backup and replication guarantees: reference/backups.md
          - Audit devices: reference/audit.md
          - Report findings: reference/reports.md
          - Metrics: reference/metrics.md
          - Performance: reference/performance.md
          - Import: reference/import.md
      - Engines and access:
          - The kv engine: reference/kv.md
          - The database engine: reference/databases.md
          - The pki engine: reference/pki.md
          - The kubernetes-signer engine: reference/kubernetes-signer.md
          - Rules of logins: reference/auth.md
          - Rules of access: reference/access.md
      - Clients and events:
          - Agent and proxy: reference/agent.md
          - conclave run: reference/run.md
          - The injector: reference/injector.md
          - The Kubernetes plugins: reference/kubernetes-plugins.md
          - Web interface: reference/web-interface.md
          - Event types: reference/events.md
          - Event delivery: reference/event-delivery.md
  - Internals:
      - Architecture: internals/architecture.md
      - The core, for an auditor: internals/core.md
      - Consensus: internals/consensus.md
      - External stores: internals/external-stores.md
      - Storage: internals/storage.md
      - Writing an engine: internals/writing-an-engine.md
      - The web interface: internals/web-interface.md
      - Releases and stability: internals/releases.md
      - Testing: internals/testing.md
      - Simulation and faults: internals/faults.md
      - Benchmarks: internals/benchmarks.md
      - Decisions: internals/adr/index.md
plugins:
  - search
  - redirects:
      # The addresses of released pages that have moved.
      redirect_maps:
        guides/operate/clocks.md: guides/emergencies/clock-wrong.md
        guides/operate/integrity.md: reference/health.md
        guides/operate/repair.md: guides/emergencies/state-corrupt.md
        guides/secrets/kv-pages.md: tutorials/web-interface.md
        reference/api/auth/oidc.md: reference/api/auth/jwt.md
        access.md: guides/auth/policies.md
        acme.md: guides/secrets/acme.md
        adr/0001-own-raft-instead-of-raftos.md: internals/adr/0001-own-raft-instead-of-raftos.md
        adr/0002-rooms-and-the-package.md: internals/adr/0002-top-level-packages.md
        adr/0003-storage-layout.md: internals/adr/0003-storage-layout.md
        adr/0004-execution-on-the-leader.md: internals/adr/0004-execution-on-the-leader.md
        adr/0005-sealed-tree.md: internals/adr/0005-encrypted-names.md
        adr/0006-licence.md: internals/adr/0006-licence.md
        adr/0007-founding-entry-and-certified-strangers.md: internals/adr/0007-founding-entry-and-unlisted-voters.md
        adr/0008-append-only-log.md: internals/adr/0008-append-only-log.md
        adr/0009-restoring-through-the-log.md: internals/adr/0009-restoring-through-the-log.md
        adr/0010-certificates-that-renew-themselves.md: internals/adr/0010-certificates-that-renew-themselves.md
        adr/0011-recovering-through-the-log.md: internals/adr/0011-recovering-through-the-log.md
        adr/0012-a-snapshot-with-other-keys-takes-everything.md: internals/adr/0012-forced-restore.md
        adr/0013-one-event-loop-a-node.md: internals/adr/0013-one-event-loop-a-node.md
        adr/0014-a-new-root-key.md: internals/adr/0014-root-key-rotation.md
        adr/0015-one-reader-of-http.md: internals/adr/0015-one-http-parser.md
        adr/0016-a-lease-before-the-work.md: internals/adr/0016-pending-leases.md
        adr/0017-automatic-unseal.md: internals/adr/0017-automatic-unseal.md
        adr/0018-client-certificates.md: internals/adr/0018-client-certificates.md
        adr/0019-namespaces.md: internals/adr/0019-namespaces.md
        adr/0020-worker-processes.md: internals/adr/0020-worker-processes.md
        adr/0021-compiling-hot-modules.md: internals/adr/0021-compiling-hot-modules.md
        agent.md: guides/clients/agent.md
        api.md: reference/api/index.md
        architecture.md: internals/architecture.md
        auto-unseal.md: guides/operate/auto-unseal.md
        certificate-logins.md: guides/auth/certificate-logins.md
        cli.md: reference/cli.md
        compatibility.md: reference/compatibility.md
        configuration.md: reference/configuration.md
        consensus.md: internals/consensus.md
        databases.md: guides/secrets/databases.md
        encryption.md: tutorials/encryption.md
        engine-performance.md: reference/performance.md
        engines.md: guides/secrets/engines.md
        identity.md: guides/auth/identity.md
        injector.md: reference/injector.md
        kubernetes-migration.md: guides/operate/migration-chart.md
        kubernetes.md: guides/operate/kubernetes.md
        metrics.md: reference/metrics.md
        namespaces.md: guides/auth/namespaces.md
        operations.md: index.md
        own-ca.md: tutorials/own-ca.md
        performance.md: reference/performance.md
        pki.md: reference/pki.md
        pods.md: guides/auth/pods.md
        quickstart.md: tutorials/quickstart.md
        quotas.md: guides/operate/quotas.md
        raft-bugs.md: internals/consensus.md
        reliability.md: internals/faults.md
        security.md: reference/security.md
        setup.md: tutorials/setup.md
        single-sign-on.md: guides/auth/single-sign-on.md
        speed-goals.md: reference/performance.md
        ssh.md: guides/secrets/ssh.md
        storage.md: internals/storage.md
        troubleshooting.md: guides/operate/troubleshooting.md
        workers.md: guides/operate/workers.md
        writing-an-engine.md: internals/writing-an-engine.md
