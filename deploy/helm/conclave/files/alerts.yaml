# Alert rules for Conclave. The nodes of one cluster share the labels job and namespace.
groups:
  - name: conclave
    rules:
      # A target is a node if it has the label, or if its job had Conclave's metrics or this alert within a day.
      # So the alert lasts for as long as the target is down. The next rule reads it.
      - alert: ConclaveMemberDown
        expr: >-
          up{conclave="server"} == 0 or up == 0 and on (job, namespace)
          (last_over_time(vault_core_active[1d]) or last_over_time(ALERTS{alertname="ConclaveMemberDown"}[1d]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node is missing, or gives no metrics."
          runbook: docs/guides/emergencies/node-lost.md
      - alert: ConclaveNoActiveNode
        expr: >-
          max by (job, namespace) (vault_core_active or 0 * ALERTS{alertname="ConclaveMemberDown"}) == 0
          or on () absent(vault_core_active)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node is active. Requests fail."
          runbook: docs/guides/emergencies/no-leader.md
      - alert: ConclaveSealed
        expr: vault_core_unsealed == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is sealed."
          runbook: docs/guides/emergencies/sealed.md
      - alert: ConclaveMemberUnhealthy
        expr: vault_autopilot_node_healthy == 0 and on (job, namespace, instance) vault_core_active == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node_id }} is sealed, unhealthy, or does not keep up with the leader."
          runbook: docs/guides/emergencies/node-unhealthy.md
      - alert: ConclaveNodeUnhealthy
        expr: vault_core_condition == 1 and ignoring (condition) vault_core_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is unhealthy: {{ $labels.condition }}."
          runbook: docs/guides/emergencies/node-unhealthy.md
      - alert: ConclaveNodeWarning
        expr: vault_core_condition == 1 and ignoring (condition) vault_core_healthy == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a warning: {{ $labels.condition }}."
          runbook: docs/guides/emergencies/node-unhealthy.md
      - alert: ConclaveCertificateExpires
        expr: >-
          vault_core_certificate_expiry_time_seconds - time() < 3 * 86400
          and on (job, namespace, instance) vault_core_condition{condition="certificate"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A certificate in {{ $labels.file }} of {{ $labels.instance }} has less than three days left."
          runbook: docs/guides/emergencies/node-unhealthy.md
      - alert: ConclaveDiskFills
        expr: >-
          predict_linear(vault_core_disk_free_bytes[1h], 4 * 3600) < 32 * 1024 * 1024
          and on (job, namespace, instance) vault_core_condition{condition="disk_space"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk for {{ $labels.path }} of {{ $labels.instance }} will be full within four hours."
          runbook: docs/guides/emergencies/node-unhealthy.md
      - alert: ConclaveSnapshotOverdue
        expr: vault_autosnapshots_age_seconds > 2 * vault_autosnapshots_interval_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has missed a scheduled snapshot."
          runbook: docs/guides/emergencies/backup-fails.md
      - alert: ConclaveArchiveFailing
        expr: max by (job, namespace, name) (vault_autosnapshots_archive_failing) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The archive {{ $labels.name }} is failing. A disaster could lose new writes."
          runbook: docs/guides/emergencies/backup-fails.md
      - alert: ConclaveArchivePaused
        expr: max by (job, namespace, name) (vault_autosnapshots_archive_paused) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The archive {{ $labels.name }} is paused. This cluster does not write to it."
          runbook: docs/guides/emergencies/backup-fails.md
      - alert: ConclaveArchiveStale
        expr: max by (job, namespace, name) (vault_autosnapshots_archive_lag_seconds) > 25 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archive {{ $labels.name }} has nothing from the last 25 hours."
          runbook: docs/guides/emergencies/backup-fails.md
      - alert: ConclaveReplicationLag
        expr: max by (job, namespace) (vault_replication_dr_lag_seconds) > 120
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The secondary is more than two minutes behind. Its primary may be down."
          runbook: docs/guides/emergencies/replication-fails.md
      - alert: ConclaveReplicationFailing
        expr: max by (job, namespace) (vault_replication_dr_failing) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The secondary does not follow a primary."
          runbook: docs/guides/emergencies/replication-fails.md
      - alert: ConclaveReplicationMismatch
        expr: increase(vault_replication_dr_mismatches[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The secondary's state differed from the archive."
          runbook: docs/guides/emergencies/replication-fails.md
      - alert: ConclaveStoreUnavailable
        expr: vault_store_available == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the external store. Repair the store, and do not restart the nodes."
          runbook: docs/guides/emergencies/store-unavailable.md
      - alert: ConclaveFrequentElections
        expr: sum by (job, namespace) (increase(vault_raft_state_leader[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader changes often. Check disks, network and CPU limits."
          runbook: docs/guides/emergencies/slow.md
      - alert: ConclaveSlowCommits
        expr: rate(vault_raft_commitTime_sum[5m]) / rate(vault_raft_commitTime_count[5m]) > 250
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commits take more than 250 ms on average."
          runbook: docs/guides/emergencies/slow.md
      - alert: ConclaveWorkerRestarts
        expr: increase(vault_runtime_worker_restarts[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Workers of {{ $labels.instance }} end repeatedly."
          runbook: docs/guides/emergencies/slow.md
      - alert: ConclaveAuditFailure
        expr: increase(vault_audit_log_request_failure[5m]) + increase(vault_audit_log_response_failure[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "An audit device of {{ $labels.instance }} cannot write."
          runbook: docs/guides/emergencies/audit-fails.md
      - alert: ConclaveAuditCheckpointsFail
        expr: increase(vault_audit_checkpoint_failure[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot commit the checkpoints of its audit chain."
          runbook: docs/guides/emergencies/audit-fails.md
      - alert: ConclaveIrrevocableLeases
        expr: vault_expire_num_irrevocable_leases > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Expired credentials cannot be revoked."
          runbook: docs/guides/emergencies/external-system-fails.md
      - alert: ConclaveProviderUnhealthy
        expr: vault_auth_provider_healthy == 0 and vault_auth_provider_consecutive_failures > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.mount_point }} cannot reach its provider. Logins fail."
          runbook: docs/guides/emergencies/external-system-fails.md
      - alert: ConclaveWebhookBehind
        expr: vault_webhook_lag_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The webhook {{ $labels.webhook }} is more than 15 minutes behind."
          runbook: docs/guides/emergencies/webhook-fails.md
      - alert: ConclaveWebhookMissedEvents
        expr: increase(vault_webhook_gaps[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A webhook has missed events."
          runbook: docs/guides/emergencies/webhook-fails.md
      - alert: ConclaveSecretsOverdue
        expr: max by (job, namespace, kind) (vault_reports_findings{kind=~"expired-secret|overdue-secret"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Secrets have expired, or are overdue for rotation."
          runbook: docs/guides/emergencies/secrets-overdue.md
      - alert: ConclaveRotationFails
        expr: increase(vault_rotation_failures[1h]) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A scheduled rotation fails repeatedly."
          runbook: docs/guides/emergencies/external-system-fails.md
