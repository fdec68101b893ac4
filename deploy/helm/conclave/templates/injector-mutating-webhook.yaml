{{- if include "conclave.hasInjector" . }}
{{- $injector := .Values.injector }}
{{- $webhook := $injector.webhook | default dict }}
{{- $trust := include "conclave.webhookTrust" . | fromJson }}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
{{ include "conclave.metadata" (dict "root" . "part" "-agent-injector" "suffix" "-cfg" "clusterWide" true "annotations" (list ($webhook.annotations | default $injector.webhookAnnotations))) }}
webhooks:
  - name: {{ $trust.name }}
    admissionReviewVersions: [v1, v1beta1]
    sideEffects: None
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
    clientConfig:
      service:
        name: {{ include "conclave.fullname" . }}-agent-injector-svc
        namespace: {{ include "conclave.namespace" . | quote }}
        path: /mutate
      {{- /* An empty field would make GitOps tools erase the certificate that the injector puts here. */}}
      {{- with $trust.caBundle }}
      caBundle: {{ quote . }}
      {{- end }}
    failurePolicy: {{ coalesce $webhook.failurePolicy $injector.failurePolicy "Ignore" }}
    matchPolicy: {{ $webhook.matchPolicy | default "Exact" }}
    timeoutSeconds: {{ $webhook.timeoutSeconds | default 30 }}
    {{- include "conclave.fields" (list . (dict
      "namespaceSelector" ($webhook.namespaceSelector | default $injector.namespaceSelector)
      "objectSelector" ($webhook.objectSelector | default $injector.objectSelector)
      "matchConditions" $webhook.matchConditions)) | nindent 4 }}
{{- end }}
