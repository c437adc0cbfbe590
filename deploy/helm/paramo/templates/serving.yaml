{{- range $group, $given := .Values.serving }}
{{- /* With --reuse-values, a null would not remove a group. */}}
{{- if dig "copies" 2 $given | int }}
{{- $defaults := dict
  "model" $group
  "alias" "production"
  "store" (include "paramo.snapshotStore" $)
  "shards" 1
  "copies" 2
  "antiAffinity" "preferred"
  "startupSeconds" 3600
  "resources" (dict "requests" (dict "cpu" "500m") "limits" (dict "memory" "2Gi")) }}
{{- /* A limit is its own default request, and must not be below the request. */}}
{{- if not (dig "resources" "limits" "ephemeral-storage" "" $given) }}
{{- $_ := set $defaults.resources.requests "ephemeral-storage" "4Gi" }}
{{- end }}
{{- $values := mergeOverwrite $defaults (deepCopy $given) }}
{{- $component := print "serve-" $group }}
{{- $name := print (include "paramo.name" $) "-" $component }}
{{- $ordinal := dict "fieldRef" (dict "fieldPath" "metadata.labels['apps.kubernetes.io/pod-index']") }}
{{- $_ := set $values "env" (prepend ($values.env | default list) (dict "name" "POD_INDEX" "valueFrom" $ordinal)) }}
{{- $this := list $ $values $component }}

{{- if gt (len $name) 52 }}
  {{- fail (printf "shorten the key serving.%s: %q exceeds 52 characters" $group $name) }}
{{- end }}
{{- if not $values.store }}
  {{- fail (printf "serving.%s needs a store, or snapshots.url or snapshots.claim" $group) }}
{{- end }}
{{- $layout := printf "model %s in %d shards" $values.model (int $values.shards) }}
{{- $installed := lookup "v1" "ConfigMap" $.Release.Namespace $name | dig "data" "layout" $layout }}
{{- if and (ne $installed $layout) (ne (int $.Values.forceRevision) $.Release.Revision) }}
  {{- fail (printf "serving.%s has %s, and requests would fail while that changes, so nothing was changed. Add a group under another key and move the clients to it, or set forceRevision=%d" $group $installed $.Release.Revision) }}
{{- end }}

{{- $peers := list }}
{{- range until (int (mul $values.shards $values.copies)) }}
  {{- $peers = append $peers (printf "%s-%d.%s.svc:7730" $name . $.Release.Namespace) }}
{{- end }}
{{- $flags := dict
  "model" $values.model
  "alias" $values.alias
  "store" $values.store
  "shards" $values.shards
  "peers" (join "," $peers)
  "replica" "$(POD_INDEX)"
  "listen" "0.0.0.0:7730"
  "metrics-listen" "0.0.0.0:7790"
  "data-dir" "/var/lib/paramo/serve"
  "drain-time" "5s" }}
{{- with $values.rowFormat }}{{ $_ := set $flags "row-format" . }}{{ end }}
{{- if $values.scores }}{{ $_ := set $flags "http-listen" "0.0.0.0:7740" }}{{ end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "paramo.metadata" $this | nindent 2 }}
spec:
  replicas: {{ len $peers }}
  serviceName: {{ $name }}
  # A replica is not ready until every shard has one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "paramo.selector" $this | nindent 6 }}
  template:
    metadata: {{- include "paramo.podMetadata" $this | nindent 6 }}
    spec:
      {{- include "paramo.pod" $this | nindent 6 }}
        - {name: scratch, emptyDir: {}}
      containers:
        - name: serve
          command: [paramo-serve]
          {{- include "paramo.args" (list $flags $values.flags) | nindent 10 }}
          ports:
            - {name: rpc, containerPort: 7730}
            - {name: metrics, containerPort: 7790}
            {{- if $values.scores }}
            - {name: scores, containerPort: 7740}
            {{- end }}
          {{- include "paramo.probes" $values.startupSeconds | nindent 10 }}
          {{- include "paramo.container" $this | nindent 10 }}
            - {name: scratch, mountPath: /var/lib/paramo}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "paramo.metadata" $this | nindent 2 }}
data:
  address: {{ join "," $peers }}
  layout: {{ quote $layout }}
---
# Balances connections over the ready replicas, which limit a connection's age.
apiVersion: v1
kind: Service
metadata: {{- include "paramo.metadata" $this | nindent 2 }}
spec:
  selector: {{- include "paramo.selector" $this | nindent 4 }}
  ports:
    - {name: rpc, port: 7730}
    {{- if $values.scores }}
    # The name leaves out the pods that an upgrade has yet to give this port.
    - {name: scores, port: 7740, targetPort: scores}
    {{- end }}
{{- range $i, $peer := $peers }}
---
# A replica's address outlasts its pod, because cluster DNS caches a pod's IP.
apiVersion: v1
kind: Service
metadata: {{- include "paramo.metadata" (list $ (printf "%s-%d" $component $i)) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $i }}}
  ports:
    - {name: rpc, port: 7730}
{{- end }}
---
{{ include "paramo.budget" $this }}
  # Pods are unready until the first promotion, and must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
{{- end }}
{{- end }}
