{{- if include "conclave.hasInjector" . }}
{{- $injector := .Values.injector }}
{{- $name := print (include "conclave.fullname" .) "-agent-injector" }}
{{- $selector := include "conclave.injectorSelector" . }}
apiVersion: apps/v1
kind: Deployment
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector" "labels" (list $selector)) }}
spec:
  replicas: {{ $injector.replicas }}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  {{- include "conclave.fields" (list . (pick $injector "strategy")) | nindent 2 }}
  template:
    metadata:
      {{- include "conclave.marks" (dict "root" . "labels" (list $injector.extraLabels $selector) "annotations" (list $injector.annotations)) | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      hostNetwork: {{ $injector.hostNetwork }}
      {{- include "conclave.podSecurity" (list . $injector.securityContext $injector) | nindent 6 }}
      {{- include "conclave.placement" (list . $injector) | nindent 6 }}
      containers:
        - name: sidecar-injector
          image: {{ include "conclave.image" (list . $injector.image) }}
          imagePullPolicy: {{ $injector.image.pullPolicy }}
          command: [conclave, injector]
          {{- include "conclave.containerSecurity" (list . $injector.securityContext) | nindent 10 }}
          {{- include "conclave.fields" (list . (pick $injector "resources")) | nindent 10 }}
          env:
            {{- $extra := include "conclave.extraEnvironment" $injector }}
            {{- range include "conclave.injectorEnvironment" . | fromYamlArray }}
            {{- if not (contains (print "{name: " (quote .name)) $extra) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            {{- $extra | trim | nindent 12 }}
          ports:
            - {name: https, containerPort: {{ $injector.port }}}
          {{- range $kind, $probe := pick $injector "startupProbe" "readinessProbe" "livenessProbe" }}
          {{ $kind }}:
            httpGet: {path: /health/ready, port: {{ $injector.port }}, scheme: HTTPS}
            {{- include "conclave.probeTimes" $probe | nindent 12 }}
          {{- end }}
          {{- /* The pause lets the Service drop the pod, so that no new pod misses its agent. */}}
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}}
      {{- with $injector.certs.secretName }}
          volumeMounts:
            - {name: webhook-certs, mountPath: /etc/webhook/certs, readOnly: true}
      volumes:
        - {name: webhook-certs, secret: {secretName: {{ quote . }}}}
      {{- end }}
{{- end }}
