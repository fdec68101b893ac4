{{- if include "conclave.managesTls" . }}
{{- $tls := .Values.server.tls }}
{{- $secret := include "conclave.tlsSecret" . }}
{{- $names := include "conclave.certificateNames" . | fromJsonArray }}
{{- $addresses := list "127.0.0.1" "::1" }}
{{- if $tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "conclave.metadata" (dict "root" .) }}
spec:
  secretName: {{ $secret }}
  issuerRef: {{ toJson $tls.issuerRef }}
  commonName: {{ include "conclave.fullname" . }}
  dnsNames: {{ toJson $names }}
  ipAddresses: {{ toJson $addresses }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
{{- else if not $tls.secretName }}
{{- /* Each upgrade issues a new certificate from the CA of the first installation. Pods load it without a restart. */}}
{{- $authority := dict }}
{{- with (lookup "v1" "Secret" (include "conclave.namespace" .) (print $secret "-ca")).data }}
  {{- $authority = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
  {{- $authority = genCAWithKey "Conclave chart CA" 3650 (genPrivateKey "ecdsa") }}
{{- end }}
{{- $certificate := genSignedCertWithKey (include "conclave.fullname" .) $addresses $names 3650 $authority (genPrivateKey "ecdsa") }}
apiVersion: v1
kind: Secret
{{ include "conclave.metadata" (dict "root" . "name" (print $secret "-ca")) }}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $authority.Cert }}
  tls.key: {{ b64enc $authority.Key }}
---
apiVersion: v1
kind: Secret
{{ include "conclave.metadata" (dict "root" . "name" $secret) }}
type: kubernetes.io/tls
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
