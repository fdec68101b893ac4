{{/* Parts of objects that several templates share. */}}

{{/* A value that is YAML, or a string with a template. Arguments: the root, and the value. */}}
{{- define "conclave.yaml" -}}
{{ if kindIs "string" (last .) }}{{ tpl (last .) (first .) | trimSuffix "\n" }}{{ else }}{{ toYaml (last .) }}{{ end }}
{{- end }}

{{/* The entries of a map that are not empty, each through conclave.yaml. Arguments: the root, and the map. */}}
{{- define "conclave.fields" -}}
{{- $lines := list }}
{{- range $key, $value := last . }}
  {{- if $value }}
    {{- $lines = append $lines (print $key ":" (include "conclave.yaml" (list (first $) $value) | nindent 2)) }}
  {{- end }}
{{- end }}
{{- join "\n" $lines }}
{{- end }}

{{/* Merge labels or annotations into one map; later ones win. Templates stay as written; in YAML values, numbers and
     booleans become strings. Arguments: the root, then the values. */}}
{{- define "conclave.strings" -}}
{{- $merged := dict }}
{{- range compact (rest .) }}
  {{- $map := include "conclave.yaml" (list (first $) .) | fromYaml }}
  {{- $isTemplate := kindIs "string" . }}
  {{- if $map.Error }}{{ fail (printf "labels and annotations must be a map, not %q" .) }}{{ end }}
  {{- range $key, $value := $map }}
    {{- $_ := set $merged $key (ternary $value (toJson $value) (or $isTemplate (kindIs "string" $value))) }}
  {{- end }}
{{- end }}
{{- if $merged }}{{ toYaml $merged }}{{ end }}
{{- end }}

{{/* The entries `labels` and `annotations`. Keys: root, and a list of values for each entry. */}}
{{- define "conclave.marks" -}}
{{- $marks := dict }}
{{- range $key, $values := pick . "labels" "annotations" }}
  {{- with include "conclave.strings" (prepend $values $.root) }}{{ $_ := set $marks $key (fromYaml .) }}{{ end }}
{{- end }}
{{- if $marks }}{{ toYaml $marks }}{{ end }}
{{- end }}

{{/* An object's metadata. Keys: root. Optional: part (the component) and suffix, which follow the full name; name;
     namespace; clusterWide; labels and annotations, as for conclave.marks. */}}
{{- define "conclave.metadata" -}}
{{- $root := .root }}
{{- $part := .part | default "" }}
{{- $labels := dict
  "helm.sh/chart" (print $root.Chart.Name "-" $root.Chart.Version | replace "+" "_")
  "app.kubernetes.io/name" (print (include "conclave.name" $root) $part)
  "app.kubernetes.io/instance" $root.Release.Name
  "app.kubernetes.io/managed-by" $root.Release.Service -}}
metadata:
  name: {{ .name | default (print (include "conclave.fullname" $root) $part (.suffix | default "")) }}
  {{- if not .clusterWide }}
  namespace: {{ .namespace | default (include "conclave.namespace" $root) | quote }}
  {{- end }}
  {{- include "conclave.marks" (set . "labels" (prepend (.labels | default list) $labels)) | nindent 2 }}
{{- end }}

{{/* Selectors are immutable, so they hold no version. */}}
{{- define "conclave.serverSelector" -}}
app.kubernetes.io/name: {{ include "conclave.name" . }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
component: server
{{- end }}

{{- define "conclave.injectorSelector" -}}
app.kubernetes.io/name: {{ include "conclave.name" . }}-agent-injector
app.kubernetes.io/instance: {{ quote .Release.Name }}
component: webhook
{{- end }}

{{/* A RoleBinding or ClusterRoleBinding. Keys: those of conclave.metadata, role, and account. */}}
{{- define "conclave.binding" -}}
{{- $kind := ternary "Role" "ClusterRole" (not .clusterWide) -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
{{ include "conclave.metadata" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ quote .role }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote .account }}, namespace: {{ include "conclave.namespace" .root | quote }}}
{{- end }}

{{/* How a Service is exposed. Arguments: the root, and values with the names of a Service's fields. Quotes that
     --set has left in a value are removed. */}}
{{- define "conclave.exposure" -}}
{{- $values := last . }}
{{- $keys := list "type" "clusterIP" }}
{{- if semverCompare ">= 1.23-0" (first .).Capabilities.KubeVersion.Version }}
  {{- $keys = concat $keys (list "ipFamilyPolicy" "ipFamilies") }}
{{- end }}
{{- if has $values.type (list "NodePort" "LoadBalancer") }}{{ $keys = append $keys "externalTrafficPolicy" }}{{ end }}
{{- if eq (toString $values.type) "LoadBalancer" }}
  {{- $keys = concat $keys (list "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges") }}
{{- end }}
{{- range $key := $keys }}
{{- with get $values $key }}
  {{ $key }}: {{ toJson . | replace `\"` "" }}
{{- end }}
{{- end }}
{{- end }}

{{/* A Service for clients. Keys: those of conclave.metadata; nodePort; active, the value of vault-active to select;
     publishesAll, the default of publishNotReadyAddresses. */}}
{{- define "conclave.service" -}}
{{- $service := .root.Values.server.service }}
{{- $selector := include "conclave.serverSelector" .root | fromYaml }}
{{- if not $service.instanceSelector.enabled }}{{ $_ := unset $selector "app.kubernetes.io/instance" }}{{ end }}
{{- with .active }}{{ $_ := set $selector "vault-active" . }}{{ end -}}
apiVersion: v1
kind: Service
{{ include "conclave.metadata" . }}
spec:
  {{- include "conclave.exposure" (list .root $service) }}
  publishNotReadyAddresses: {{ include "conclave.switch" (list $service.publishNotReadyAddresses .publishesAll) | default false }}
  selector: {{- toYaml $selector | nindent 4 }}
  ports:
    - name: {{ include "conclave.scheme" .root }}
      port: {{ $service.port }}
      targetPort: {{ $service.targetPort }}
      {{- if and .nodePort (eq (toString $service.type) "NodePort") }}
      nodePort: {{ .nodePort }}
      {{- end }}
    - {name: https-internal, port: 8201, targetPort: 8201}
    {{- range $service.extraPorts }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/* A PodSecurityPolicy, for Kubernetes before 1.25. Keys: root, part, hasClaims. */}}
{{- define "conclave.psp" -}}
apiVersion: policy/v1beta1
kind: PodSecurityPolicy
{{ include "conclave.metadata" (dict "root" .root "part" .part "clusterWide" true "annotations" (list .root.Values.global.psp.annotations)) }}
spec:
  allowPrivilegeEscalation: false
  requiredDropCapabilities: [ALL]
  volumes: [configMap, downwardAPI, emptyDir, projected, secret{{ if .hasClaims }}, persistentVolumeClaim{{ end }}]
  runAsUser: {rule: MustRunAsNonRoot}
  seLinux: {rule: RunAsAny}
  fsGroup: {rule: MustRunAs, ranges: [{min: 1, max: 65535}]}
  supplementalGroups: {rule: MustRunAs, ranges: [{min: 1, max: 65535}]}
{{- end }}

{{/* The Role that allows the use of that policy. Keys: root, part. */}}
{{- define "conclave.pspRole" -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "conclave.metadata" (set . "suffix" "-psp") }}
rules:
  - apiGroups: [policy]
    resources: [podsecuritypolicies]
    resourceNames: [{{ include "conclave.fullname" .root }}{{ .part }}]
    verbs: [use]
{{- end }}
