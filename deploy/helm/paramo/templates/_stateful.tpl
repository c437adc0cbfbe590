{{/* Parts that the StatefulSets share. */}}

{{/* Takes the startup limit in seconds. Only /readyz depends on other pods. */}}
{{- define "paramo.probes" -}}
startupProbe:
  httpGet: {path: /startupz, port: metrics}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: {{ div . 5 }}
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 5
  timeoutSeconds: 5
livenessProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
{{- end }}

{{/* Takes a `storage` value. */}}
{{- define "paramo.claim" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .size }}}}
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "paramo.serviceAndBudget" -}}
apiVersion: v1
kind: Service
metadata: {{- include "paramo.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "paramo.selector" . | nindent 4 }}
  ports:
    - {name: metrics, port: 7790}
---
{{ include "paramo.budget" . }}
{{- end }}

{{- define "paramo.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "paramo.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "paramo.selector" . | nindent 6 }}
{{- end }}
