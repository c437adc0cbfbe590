{{- if .Values.monitoring.grafana.enabled }}
# Grafana's sidecar loads the dashboard from a ConfigMap with its label.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "paramo.metadata" (list . "grafana") | nindent 2 }}
    {{- with .Values.monitoring.grafana.labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  paramo.json: {{ .Files.Get "files/grafana.json" | toJson }}
{{- end }}
