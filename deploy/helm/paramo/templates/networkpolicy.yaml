{{- $policy := .Values.networkPolicy }}
{{- if $policy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "paramo.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "paramo.selector" (list . "") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # All ports, because workers listen on ports that the kernel chooses.
    - from:
        - podSelector:
            matchLabels: {{- include "paramo.selector" (list . "") | nindent 14 }}
    - ports: [{port: 7700}, {port: 7701}{{ if .Values.serving }}, {port: 7730}, {port: 7740}{{ end }}]
      from:
        - podSelector:
            matchLabels: { {{- include "paramo.name" . }}-client: "true"}
        {{- with $policy.clients }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- with $policy.dashboard }}
    - ports: [{port: 7780}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with $policy.metrics }}
    - ports: [{port: 7790}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
