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
  {{- $_ := set $pairs . (genSignedCertWithKey . nil $names (int ($tls.days | default 1095)) $ca (genPrivateKey "ecdsa")) }}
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
{{- $hours := mul ($tls.days | default 30) 24 }}
{{- $issuer := $tls.issuerRef }}
{{- if $tls.createIssuer }}
{{- $issuer = dict "name" $name "kind" "Issuer" }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "paramo.metadata" (list $ "self-signed") | nindent 2 }}
spec: {selfSigned: {}}
---
# A CA with another key would split the pods into two groups, so it keeps it.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "paramo.metadata" (list $ "issuer") | nindent 2 }}
spec:
  secretName: {{ $name }}-issuer
  commonName: {{ $name }} CA
  isCA: true
  duration: 175200h  # 20 years
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed, kind: Issuer}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "paramo.metadata" (list $ "") | nindent 2 }}
spec: {ca: {secretName: {{ $name }}-issuer}}
{{- end }}
{{- range $roles }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "paramo.metadata" (list $ (print "tls-" .)) | nindent 2 }}
spec:
  secretName: {{ $name }}-tls-{{ . }}
  commonName: {{ . }}
  duration: {{ $hours }}h
  {{- /* Only a renewal updates ca.crt, and a default CA is replaced 30 days
  before it expires. So renew after 20 days at the latest. */}}
  {{- if gt $hours 720 }}
  renewBefore: {{ sub $hours 480 }}h
  {{- end }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {{- toYaml $issuer | nindent 4 }}
  {{- if eq . "node" }}
  dnsNames: [paramo-node]
  usages: [digital signature, client auth, server auth]
  {{- else }}
  usages: [digital signature, client auth]
  {{- end }}
{{- end }}
{{- end }}
