{{/* The rules of checks.yaml. Each gives one line for each fault. Unless said otherwise, the arguments are the root, the
     new object, and the object in the cluster. `lookup` finds nothing in `helm template`. */}}

{{/* Arguments: the root, and the new object. */}}
{{- define "conclave.faults" -}}
{{- $root := first . }}
{{- $new := last . }}
{{ include "conclave.nameFaults" $new }}
{{- $rules := dict "StatefulSet" "statefulSet" "Deployment" "workload" "DaemonSet" "workload" "Service" "service"
  "RoleBinding" "binding" "ClusterRoleBinding" "binding" }}
{{- if and $root.Values.global.checkUpgrades (hasKey $rules $new.kind) }}
  {{- $namespace := ternary "" ($new.metadata.namespace | default $root.Release.Namespace) (hasPrefix "Cluster" $new.kind) }}
  {{- $live := lookup $new.apiVersion $new.kind $namespace $new.metadata.name }}
  {{- if $live }}
{{ include (printf "conclave.%sFaults" (get $rules $new.kind)) (list $root $new $live) }}
  {{- end }}
  {{- if and (eq $new.kind "StatefulSet") (eq $new.metadata.name (include "conclave.fullname" $root)) }}
{{ include "conclave.serverFaults" (list $root $new $live) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Controllers add a suffix to the names of StatefulSets and CronJobs, and use the result as a label. Argument: the object. */}}
{{- define "conclave.nameFaults" -}}
{{- $name := toString .metadata.name }}
{{- $limit := get (dict "Service" 63 "Job" 63 "StatefulSet" 52 "CronJob" 52) .kind }}
{{- if and $limit (gt (len $name) (int $limit)) }}
the name has more than {{ $limit }} characters; choose a shorter release name or fullnameOverride
{{- else if and (eq .kind "Service") (not (regexMatch "^[a-z]([a-z0-9-]*[a-z0-9])?$" $name)) }}
the name must begin with a letter, and have only a-z, 0-9 and dashes; choose another release name or fullnameOverride
{{- end }}
{{- range $key, $value := .metadata.labels }}
  {{- if gt (len (toString $value)) 63 }}
the label {{ $key }} has more than 63 characters
  {{- end }}
{{- end }}
{{- end }}

{{/* Arguments: the name of a field, its value in the cluster, and its new value. */}}
{{- define "conclave.immutable" -}}
{{- $before := toJson (index . 1) }}
{{- $after := toJson (last .) }}
{{- if ne $before $after }}
{{ first . }} cannot change from {{ $before }} to {{ $after }}
{{- end }}
{{- end }}

{{- define "conclave.bindingFaults" -}}
{{ include "conclave.immutable" (list "roleRef" (pick (last .).roleRef "kind" "name") (pick (index . 1).roleRef "kind" "name")) }}
{{- end }}

{{/* Server-side apply cannot change the replicas that `kubectl scale` has set, nor remove the defaults of a strategy. */}}
{{- define "conclave.workloadFaults" -}}
{{- $new := (index . 1).spec }}
{{- $live := last . }}
{{ include "conclave.immutable" (list "the selector (nameOverride)" $live.spec.selector $new.selector) }}
{{- $isApplied := false }}
{{- $scaler := "" }}
{{- range $live.metadata.managedFields }}
  {{- if and (hasPrefix "helm" .manager) (eq .operation "Apply") }}{{ $isApplied = true }}{{ end }}
  {{- if and (not (hasPrefix "helm" .manager)) (hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas") }}{{ $scaler = .manager }}{{ end }}
{{- end }}
{{- if and $isApplied $scaler (hasKey $new "replicas") (ne (int $new.replicas) (int $live.spec.replicas)) }}
{{ $scaler }} has set {{ $live.spec.replicas }} replicas; use that number, or scale it to {{ $new.replicas }} first
{{- end }}
{{- if and $isApplied ($live.spec.strategy).rollingUpdate (eq (toString ($new.strategy).type) "Recreate") }}
the strategy cannot change to Recreate; delete the Deployment first
{{- end }}
{{- end }}

{{- define "conclave.statefulSetFaults" -}}
{{- $new := (index . 1).spec }}
{{- $live := (last .).spec }}
{{ include "conclave.workloadFaults" . }}
{{ include "conclave.immutable" (list "serviceName" ($live.serviceName | default "") ($new.serviceName | default "")) }}
{{ include "conclave.immutable" (list "podManagementPolicy" $live.podManagementPolicy ($new.podManagementPolicy | default "OrderedReady")) }}
{{- $before := include "conclave.claimFields" $live | fromJson }}
{{- $after := include "conclave.claimFields" $new | fromJson }}
{{ include "conclave.immutable" (list "the volume claims (dataStorage, auditStorage)" (keys $before | sortAlpha) (keys $after | sortAlpha)) }}
{{- range $name, $fields := $after }}
  {{- range $key, $value := get $before $name | default dict }}
    {{- if or (ne $key "size") (ne (include "conclave.bytes" $value) (include "conclave.bytes" $fields.size)) }}
{{ include "conclave.immutable" (list (printf "%s of the volume claim %s" $key $name) $value (get $fields $key)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The fields of each volume claim by its name, as JSON. Argument: the spec of a StatefulSet. */}}
{{- define "conclave.claimFields" -}}
{{- $claims := dict }}
{{- range .volumeClaimTemplates }}
  {{- $_ := set $claims .metadata.name (dict "size" .spec.resources.requests.storage "storageClass" (.spec.storageClassName | default "")
    "accessMode" .spec.accessModes "labels" (.metadata.labels | default dict) "annotations" (.metadata.annotations | default dict)) }}
{{- end }}
{{- toJson $claims }}
{{- end }}

{{/* The number for a quantity. Kubernetes stores 1024Mi as 1Gi. */}}
{{- define "conclave.bytes" -}}
{{- $unit := regexFind "[KMGTPE]i$|[mkMGTPE]$" (toString .) }}
{{- $factors := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 }}
{{- mulf (trimSuffix $unit (toString .)) (get $factors $unit) | printf "%.0f" }}
{{- end }}

{{/* Kubernetes keeps the fields that it has filled in itself. */}}
{{- define "conclave.serviceFaults" -}}
{{- $new := (index . 1).spec }}
{{- $live := (last .).spec }}
{{- if and $live.clusterIP (or $new.clusterIP (eq $live.clusterIP "None")) }}
{{ include "conclave.immutable" (list "clusterIP" $live.clusterIP ($new.clusterIP | default "")) }}
{{- end }}
{{- if and $live.ipFamilies $new.ipFamilies }}
{{ include "conclave.immutable" (list "the first of ipFamilies" (first $live.ipFamilies) (first $new.ipFamilies)) }}
{{- end }}
{{- $hadClass := contains "f:loadBalancerClass" (toJson (last .).metadata.managedFields) }}
{{- if and (eq $live.type (toString $new.type)) (eq $live.type "LoadBalancer") (or $new.loadBalancerClass $hadClass) }}
{{ include "conclave.immutable" (list "loadBalancerClass" ($live.loadBalancerClass | default "") ($new.loadBalancerClass | default "")) }}
{{- end }}
{{- end }}

{{/* Changes that Kubernetes accepts, but that would stop the server. The StatefulSet in the cluster may be missing. */}}
{{- define "conclave.serverFaults" -}}
{{- $root := first . }}
{{- $new := (index . 1).spec }}
{{- with (last .).spec }}
{{ include "conclave.storeFaults" (list $new .) }}
  {{- $quorum := ternary (add1 (div .replicas 2)) 1 (empty (include "conclave.usesStore" $root)) }}
  {{- if and (gt (int $new.replicas) 0) (lt (int $new.replicas) (min $quorum (sub .replicas 1))) }}
{{ $new.replicas }} of {{ .replicas }} members are no quorum; remove one member at a time
  {{- end }}
  {{- $variable := `"name":"VAULT_RAFT_NODE_ID"` }}
  {{- if and .volumeClaimTemplates (contains $variable (toJson $new.template)) (not (contains $variable (toJson .template))) }}
its members would get other node ids, and could not start; set server.ha.raft.setNodeId=false
  {{- end }}
{{- else }}
{{ include "conclave.renameFaults" $root }}
{{- end }}
{{ include "conclave.auditFaults" $root }}
{{- end }}

{{/* A StatefulSet with another name gets new, empty volumes. Argument: the root. */}}
{{- define "conclave.renameFaults" -}}
{{- if .Release.IsUpgrade }}
  {{- range uniq (list .Release.Namespace (include "conclave.namespace" .)) }}
    {{- range (lookup "apps/v1" "StatefulSet" . "").items }}
      {{- $isOfRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
      {{- $isOfChart := regexMatch (printf `^%s-\d` $.Chart.Name) (dig "labels" "helm.sh/chart" "" .metadata) }}
      {{- if and $isOfRelease $isOfChart .spec.volumeClaimTemplates }}
it would replace {{ .metadata.namespace }}/{{ .metadata.name }} without its data; keep nameOverride, fullnameOverride and global.namespace
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Every member uses the leader's audit device, and rejects all requests if it cannot write there. Argument: the root. */}}
{{- define "conclave.auditFaults" -}}
{{- $audit := .Values.server.auditStorage }}
{{- if and (include "conclave.hasDefaultConfig" .) (include "conclave.switch" (list $audit.enabled false)) }}
  {{- range until (int (include "conclave.replicas" .)) }}
    {{- with lookup "v1" "Pod" (include "conclave.namespace" $) (printf "%s-%d" (include "conclave.fullname" $) .) }}
      {{- $paths := list }}
      {{- range .spec.containers }}{{ range .volumeMounts }}{{ $paths = append $paths (clean .mountPath) }}{{ end }}{{ end }}
      {{- if not (has (clean $audit.mountPath) $paths) }}
the pod {{ .metadata.name }} cannot write to {{ $audit.mountPath }}; first upgrade without this change, and replace the pod
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
