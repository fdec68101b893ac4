{{- $pods := printf `{namespace=%q,pod=~"%s-[0-9]+"}` (include "conclave.namespace" .) (include "conclave.fullname" .) }}
- alert: ConclaveNoActiveNode
  expr: absent(vault_core_active{{ $pods }} == 1)
  for: 1m
  labels: {severity: critical}
  annotations: {summary: No pod is active. Requests fail.}
- alert: ConclaveSealed
  expr: vault_core_unsealed{{ $pods }} == 0
  for: 5m
  labels: {severity: warning}
  annotations: {summary: A pod is sealed.}
- alert: ConclaveMemberDown
  expr: (sum(up{{ $pods }}) or vector(0)) < {{ include "conclave.replicas" . }}
  for: 5m
  labels: {severity: warning}
  annotations: {summary: "A pod is missing, or gives no metrics."}
- alert: ConclaveMemberUnhealthy
  expr: vault_autopilot_node_healthy{{ $pods }} == 0
  for: 5m
  labels: {severity: warning}
  annotations: {summary: A member does not keep up with the leader.}
{{- if include "conclave.usesStore" . }}
- alert: ConclaveStoreUnavailable
  expr: vault_store_available{{ $pods }} == 0
  for: 1m
  labels: {severity: critical}
  annotations: {summary: "A pod cannot use the external store. Repair the store, and do not restart the pods."}
{{- end }}
- alert: ConclaveFrequentElections
  expr: sum(increase(vault_raft_state_leader{{ $pods }}[15m])) > 5
  labels: {severity: warning}
  annotations: {summary: "The leader changes often. Check disks, network and CPU limits."}
- alert: ConclaveAuditFailure
  expr: increase(vault_audit_log_request_failure{{ $pods }}[5m]) + increase(vault_audit_log_response_failure{{ $pods }}[5m]) > 0
  labels: {severity: critical}
  annotations: {summary: An audit device cannot write.}
- alert: ConclaveIrrevocableLeases
  expr: vault_expire_num_irrevocable_leases{{ $pods }} > 0
  for: 1h
  labels: {severity: warning}
  annotations: {summary: Expired credentials cannot be revoked.}
