{{- $agent := .Values.snapshotAgent }}
{{- if $agent.enabled }}
apiVersion: batch/v1
kind: CronJob
{{ include "conclave.metadata" (dict "root" . "part" "-snapshot" "annotations" (list $agent.annotations)) }}
spec:
  schedule: {{ quote $agent.schedule }}
  concurrencyPolicy: {{ $agent.concurrencyPolicy }}
  jobTemplate:
    spec:
      template:
        spec:
          serviceAccountName: {{ include "conclave.snapshotAccount" . }}
          restartPolicy: {{ $agent.restartPolicy }}
          {{- include "conclave.podSecurity" (list . $agent.securityContext .Values.server) | nindent 10 }}
          {{- include "conclave.placement" (list . $agent) | nindent 10 }}
          volumes: {{ prepend $agent.extraVolumes (dict "name" "snapshots" "emptyDir" dict) | toJson }}
          containers:
            - name: snapshot
              image: {{ include "conclave.image" (list . $agent.image) }}
              volumeMounts: {{ prepend $agent.extraVolumeMounts (dict "name" "snapshots" "mountPath" "/bao-snapshots") | toJson }}
              {{- include "conclave.containerSecurity" (list . $agent.securityContext) | nindent 14 }}
              {{- include "conclave.fields" (list . (pick $agent "resources")) | nindent 14 }}
              envFrom:
                - configMapRef: {name: {{ include "conclave.fullname" . }}-snapshot}
              env:
                {{- include "conclave.extraEnvironment" $agent | trim | nindent 16 }}
                {{- include "conclave.authorityVariable" (list . "BAO_CACERT_BYTES") | nindent 16 }}
                {{- if $agent.s3CredentialsSecret }}
                {{- range list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY" }}
                - {name: {{ . }}, valueFrom: {secretKeyRef: {name: {{ quote $agent.s3CredentialsSecret }}, key: {{ . }}}}}
                {{- end }}
                {{- end }}
{{- end }}
