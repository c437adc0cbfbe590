{{- if .Values.monitoring.enabled }}
{{- $job := printf "paramo/%s/%s/" .Release.Namespace .Release.Name -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "paramo.metadata" (list . "") | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "paramo.selector" (list . "") | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # Grafana assumes this interval. With a minute, its rates have no data.
      interval: 15s
      relabelings:
        # The alert rules expect job names that start with "paramo".
        - sourceLabels: [__meta_kubernetes_pod_container_name]
          targetLabel: job
          replacement: {{ $job }}$1
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        # All serving groups share a job, and the dashboard tells them apart.
        - sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
          targetLabel: component
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "paramo.metadata" (list . "") | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
