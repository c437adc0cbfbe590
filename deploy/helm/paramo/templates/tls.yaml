{{- $tls := .Values.tls }}
{{- $name := include "paramo.name" . }}
{{- $roles := list "node" "admin" "trainer" "reader" }}

{{- if and $tls.enabled (eq $tls.source "helm") }}
{{- /* An upgrade keeps the CA and renews the certificates. */}}
{{- $ca := "" }}
{{- with lookup "v1" "Secret" .Release.Namespace (print $name "-tls-ca") }}
  {{- $ca = buildCustomCert (get .data "tls.crt") (get .data "tls.key") }}
{{- else }}
  {{- $ca = genCAWithKey (print $name " CA") 7300 (genPrivateKey "ecdsa") }}
{{- end }}
{{- $pairs := dict "ca" $ca }}
{{- range $roles }}
  {{- $names := eq . "node" | ternary (list "paramo-node") list }}
  {{- $_ := set $pairs . (genSignedCertWithKey . nil $names (int $tls.days) $ca (genPrivateKey "ecdsa")) }}
{{- end }}
{{- range $role, $pair := $pairs }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "paramo.metadata" (list $ (print "tls-" $role)) | nindent 2 }}
type: kubernetes.io/tls
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $pair.Cert }}
  tls.key: {{ b64enc $pair.Key }}
{{- end }}

{{- else if and $tls.enabled (eq $tls.source "cert-manager") }}
{{- range $roles }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "paramo.metadata" (list $ (print "tls-" .)) | nindent 2 }}
spec:
  secretName: {{ $name }}-tls-{{ . }}
  commonName: {{ . }}
  duration: {{ mul $tls.days 24 }}h
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {{- toYaml $tls.issuerRef | nindent 4 }}
  {{- if eq . "node" }}
  dnsNames: [paramo-node]
  usages: [digital signature, client auth, server auth]
  {{- else }}
  usages: [digital signature, client auth]
  {{- end }}
{{- end }}
{{- end }}
