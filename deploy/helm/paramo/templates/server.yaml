{{- $this := list . "server" }}
{{- /* Servers advertise their IP, because cluster DNS caches the previous one. */}}
{{- $flags := dict
  "name" "$(POD_NAME)"
  "listen" "0.0.0.0:7701"
  "advertise" "$(POD_IP):7701"
  "metrics-listen" "0.0.0.0:7790"
  "data-dir" "/var/lib/paramo/server" }}
{{- with .Values.server.diskLimit }}
  {{- $_ := set $flags "disk-limit" (print (include "paramo.bytes" .) "B") }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "paramo.metadata" $this | nindent 2 }}
spec:
  replicas: {{ .Values.server.replicas }}
  serviceName: {{ include "paramo.name" . }}-server
  # The first server is not ready until the others have started. Updates still
  # replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "paramo.selector" $this | nindent 6 }}
  template:
    metadata: {{- include "paramo.podMetadata" $this | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: {{ int .Values.server.terminationGracePeriodSeconds }}
      {{- include "paramo.pod" $this | nindent 6 }}
      containers:
        - name: server
          command: [paramo-server]
          {{- include "paramo.args" (list $flags .Values.server.flags) | nindent 10 }}
          ports:
            - {name: rpc, containerPort: 7701}
            - {name: metrics, containerPort: 7790}
          {{- include "paramo.probes" .Values.server.startupSeconds | nindent 10 }}
          {{- include "paramo.container" $this | nindent 10 }}
            - {name: data, mountPath: /var/lib/paramo}
  {{- include "paramo.claim" .Values.server.storage | nindent 2 }}
---
{{ include "paramo.serviceAndBudget" $this }}
