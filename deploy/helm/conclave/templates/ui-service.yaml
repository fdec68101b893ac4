{{- $ui := .Values.ui }}
{{- if and (include "conclave.mode" .) (include "conclave.switch" (list $ui.enabled .Values.global.enabled)) }}
apiVersion: v1
kind: Service
{{ include "conclave.metadata" (dict "root" . "part" "-ui" "labels" (list $ui.extraLabels) "annotations" (list $ui.annotations)) }}
spec:
  {{- include "conclave.exposure" (list . (merge (dict "type" $ui.serviceType "ipFamilyPolicy" $ui.serviceIPFamilyPolicy "ipFamilies" $ui.serviceIPFamilies) $ui)) }}
  publishNotReadyAddresses: {{ $ui.publishNotReadyAddresses }}
  selector:
    {{- include "conclave.serverSelector" . | nindent 4 }}
    {{- if and (include "conclave.isHa" .) (or $ui.activeVaultPodOnly $ui.activeOpenbaoPodOnly) }}
    vault-active: "true"
    {{- end }}
  ports:
    - name: {{ include "conclave.scheme" . }}
      port: {{ $ui.externalPort }}
      targetPort: {{ $ui.targetPort }}
      {{- with $ui.serviceNodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
