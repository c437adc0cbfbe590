{{- range $suffix, $account := dict "" .Values.serviceAccount "worker" .Values.worker.serviceAccount }}
{{- if ($account).create }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "paramo.metadata" (list $ $suffix) | nindent 2 }}
  {{- with $account.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
