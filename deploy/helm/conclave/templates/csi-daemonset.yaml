{{- /* The provider is HashiCorp's or OpenBao's program. Our agent beside it caches and renews its leases. */}}
{{- if include "conclave.hasCsi" . }}
{{- $csi := .Values.csi }}
{{- $set := $csi.daemonSet }}
{{- $app := print (include "conclave.name" .) "-csi-provider" }}
{{- $selector := dict "app.kubernetes.io/name" $app "app.kubernetes.io/instance" .Release.Name }}
{{- $mounts := prepend ($csi.volumeMounts | default list) (dict "name" "agent-unix-socket" "mountPath" "/var/run/vault") }}
{{- /* Unlike a variable, a mounted file follows a replaced CA. */}}
{{- $authority := "" }}
{{- if include "conclave.managesTls" . }}
  {{- $authority = "/var/run/conclave-server-ca/ca.crt" }}
  {{- $mounts = append $mounts (dict "name" "conclave-server-ca" "mountPath" (dir $authority) "readOnly" true) }}
{{- end }}
{{- $agentMounts := list
  (dict "name" "agent-config" "mountPath" "/etc/vault" "readOnly" true)
  (dict "name" "conclave-cache" "mountPath" "/var/run/conclave-cache") }}
apiVersion: apps/v1
kind: DaemonSet
{{ include "conclave.metadata" (dict "root" . "part" "-csi-provider" "labels" (list $set.extraLabels) "annotations" (list $set.annotations)) }}
spec:
  selector:
    matchLabels: {{ toJson $selector }}
  updateStrategy:
    type: {{ $set.updateStrategy.type }}
    {{- with $set.updateStrategy.maxUnavailable }}
    rollingUpdate: {maxUnavailable: {{ . }}}
    {{- end }}
  template:
    metadata:
      {{- include "conclave.marks" (dict "root" . "labels" (list $csi.pod.extraLabels $selector) "annotations" (list $csi.pod.annotations)) | nindent 6 }}
    spec:
      serviceAccountName: {{ include "conclave.fullname" . }}-csi-provider
      hostNetwork: {{ $csi.hostNetwork }}
      {{- if $csi.hostNetwork }}
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      {{- include "conclave.placement" (list . $csi.pod) | nindent 6 }}
      {{- include "conclave.fields" (list . (dict "securityContext" $set.securityContext.pod "priorityClassName" $csi.priorityClassName)) | nindent 6 }}
      volumes:
        - {name: providervol, hostPath: {path: {{ quote $set.providersDir }}}}
        - {name: agent-unix-socket, emptyDir: {medium: Memory}}
        {{- if $csi.agent.enabled }}
        - {name: agent-config, configMap: {name: {{ include "conclave.fullname" . }}-csi-provider-agent-config}}
        - {name: conclave-cache, emptyDir: {medium: Memory}}
        {{- end }}
        {{- if $authority }}
        - {name: conclave-server-ca, secret: {secretName: {{ include "conclave.tlsSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
        {{- range $csi.volumes }}
        - {{ toJson . }}
        {{- end }}
      containers:
        - name: {{ $app }}
          image: {{ include "conclave.image" (list . $csi.image) }}
          imagePullPolicy: {{ $csi.image.pullPolicy }}
          args:
            - --endpoint={{ $set.endpoint }}
            {{- if contains "openbao" $csi.image.repository }}
            - --debug={{ $csi.debug }}
            {{- else }}
            - --log-level={{ ternary "debug" $csi.logLevel $csi.debug }}
            {{- end }}
            - --hmac-secret-name={{ $csi.hmacSecretName | default (print $app "-hmac-key") }}
            {{- range $csi.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: VAULT_ADDR
              value: {{ ternary "unix:///var/run/vault/agent.sock" (include "conclave.address" (list . false)) $csi.agent.enabled | quote }}
            {{- with $authority }}
            - {name: VAULT_CACERT, value: {{ . }}}
            {{- end }}
          {{- include "conclave.fields" (list . (dict
            "securityContext" ($set.securityContext.container | default (ternary (dict "privileged" true) dict .Values.global.openshift))
            "volumeMounts" (prepend $mounts (dict "name" "providervol" "mountPath" "/provider"))
            "resources" $csi.resources)) | nindent 10 }}
          {{- range $kind, $probe := pick $csi "readinessProbe" "livenessProbe" }}
          {{ $kind }}:
            httpGet: {path: /health/ready, port: 8080}
            {{- include "conclave.probeTimes" $probe | nindent 12 }}
          {{- end }}
        {{- if $csi.agent.enabled }}
        - name: {{ include "conclave.name" . }}-agent
          image: {{ include "conclave.image" (list . $csi.agent.image) }}
          imagePullPolicy: {{ $csi.agent.image.pullPolicy }}
          command: [vault]
          args: {{ concat (list "agent" "-config=/etc/vault/config.hcl") $csi.agent.extraArgs | toJson }}
          env:
            - {name: VAULT_LOG_LEVEL, value: {{ quote $csi.agent.logLevel }}}
            - {name: VAULT_LOG_FORMAT, value: {{ quote $csi.agent.logFormat }}}
            {{- with $authority }}
            - {name: VAULT_CACERT, value: {{ . }}}
            {{- end }}
          {{- include "conclave.fields" (list . (dict
            "securityContext" $csi.agent.securityContext.container
            "volumeMounts" (concat $agentMounts $mounts)
            "resources" $csi.agent.resources)) | nindent 10 }}
        {{- end }}
{{- end }}
