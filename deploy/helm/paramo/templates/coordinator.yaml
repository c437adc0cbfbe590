{{- $this := list . "coordinator" }}
{{- $name := include "paramo.name" . }}
{{- $etcd := .Values.coordinator.etcd }}
{{- $secrets := dict }}
{{- $flags := dict
  "listen" "0.0.0.0:7700"
  "advertise" (printf "$(POD_NAME).%s.svc:7700" .Release.Namespace)
  "metrics-listen" "0.0.0.0:7790"
  "dashboard-listen" "127.0.0.1:7780"
  "shards" .Values.shards
  "replicas" .Values.replicationFactor }}
{{- if .Values.coordinator.recoverAfterPowerLoss }}
  {{- $_ := set $flags "recover-after-power-loss" true }}
{{- end }}
{{- with include "paramo.snapshotStore" . }}
  {{- $_ := set $flags "snapshot-locations" . }}
{{- end }}
{{- with .Values.dashboard.passwordSecret }}
  {{- $_ := set $secrets "dashboard" . }}
  {{- $_ := set $flags "dashboard-listen" "0.0.0.0:7780" }}
  {{- $_ := set $flags "dashboard-password-file" "/etc/paramo/dashboard/password" }}
  {{- $_ := set $flags "insecure-dashboard" true }}
{{- end }}
{{- with $etcd.endpoints }}
  {{- $_ := set $flags "store" (print "etcd://" (join "," .)) }}
  {{- $_ := set $flags "cluster-name" (print $.Release.Namespace "." $name) }}
  {{- with $etcd.caSecret }}
    {{- $_ := set $secrets "etcd-ca" . }}
    {{- $_ := set $flags "etcd-ca-file" "/etc/paramo/etcd-ca/ca.crt" }}
  {{- end }}
  {{- with $etcd.clientSecret }}
    {{- $_ := set $secrets "etcd-client" . }}
    {{- $_ := set $flags "etcd-cert-file" "/etc/paramo/etcd-client/tls.crt" }}
    {{- $_ := set $flags "etcd-key-file" "/etc/paramo/etcd-client/tls.key" }}
  {{- end }}
  {{- with $etcd.passwordSecret }}
    {{- $_ := set $secrets "etcd-user" . }}
    {{- $_ := set $flags "etcd-user" $etcd.user }}
    {{- $_ := set $flags "etcd-password-file" "/etc/paramo/etcd-user/password" }}
  {{- end }}
{{- else }}
  {{- $_ := set $flags "data-dir" "/var/lib/paramo/coordinator" }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "paramo.metadata" $this | nindent 2 }}
spec:
  replicas: {{ .Values.coordinator.replicas }}
  serviceName: {{ $name }}-coordinator
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "paramo.selector" $this | nindent 6 }}
  template:
    metadata: {{- include "paramo.podMetadata" $this | nindent 6 }}
    spec:
      {{- include "paramo.pod" $this | nindent 6 }}
        {{- range $volume, $secret := $secrets }}
        - name: {{ $volume }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
      containers:
        - name: coordinator
          command: [paramo-coordinator]
          {{- include "paramo.args" (list $flags .Values.coordinator.flags) | nindent 10 }}
          ports:
            - {name: rpc, containerPort: 7700}
            - {name: dashboard, containerPort: 7780}
            - {name: metrics, containerPort: 7790}
          {{- include "paramo.probes" 600 | nindent 10 }}
          {{- include "paramo.container" $this | nindent 10 }}
            {{- range $volume, $_ := $secrets }}
            - {name: {{ $volume }}, mountPath: /etc/paramo/{{ $volume }}, readOnly: true}
            {{- end }}
  {{- if not $etcd.endpoints }}
            - {name: data, mountPath: /var/lib/paramo}
  {{- include "paramo.claim" .Values.coordinator.storage | nindent 2 }}
  {{- end }}
---
{{ include "paramo.serviceAndBudget" $this }}
{{- range until (int .Values.coordinator.replicas) }}
---
# Each coordinator has an IP that outlives its pod.
apiVersion: v1
kind: Service
metadata: {{- include "paramo.metadata" (list $ (printf "coordinator-%d" .)) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-coordinator-{{ . }}
  ports:
    - {name: rpc, port: 7700}
    {{- if $.Values.dashboard.passwordSecret }}
    - {name: dashboard, port: 7780}
    {{- end }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "paramo.metadata" (list . "") | nindent 2 }}
data:
  address: {{ include "paramo.address" . }}
  servers: {{ quote .Values.server.replicas }}
  shards: {{ dig "shards" .Values.shards (.Values.coordinator.flags | default dict) | int | default (include "paramo.liveShards" . | int) | quote }}
  replicationFactor: {{ dig "replicas" .Values.replicationFactor (.Values.coordinator.flags | default dict) | quote }}
