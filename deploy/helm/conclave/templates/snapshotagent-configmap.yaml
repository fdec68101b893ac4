{{- if .Values.snapshotAgent.enabled }}
apiVersion: v1
kind: ConfigMap
{{ include "conclave.metadata" (dict "root" . "part" "-snapshot" "annotations" (list .Values.snapshotAgent.annotations)) }}
data:
  BAO_ADDR: {{ include "conclave.address" (list . true) | quote }}
  {{- range $key, $value := .Values.snapshotAgent.config }}
  {{- if $value }}
  {{ regexReplaceAll "[A-Z]" $key "_${0}" | upper }}: {{ quote $value }}
  {{- end }}
  {{- end }}
{{- end }}
