{{/* Parts that all pods share. Each takes (list $ COMPONENT), or with other
values than the component's (list $ VALUES COMPONENT). */}}

{{- define "paramo.podMetadata" -}}
{{- $values := eq (len .) 3 | ternary (index . 1) (get (first .).Values (last .)) -}}
labels:
  {{- merge (include "paramo.selector" . | fromYaml) ($values.podLabels | default dict) | toYaml | nindent 2 }}
{{- with $values.podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* It ends with the volumes, so callers can add more. */}}
{{- define "paramo.pod" -}}
{{- $ := first . }}
{{- $component := last . }}
{{- $values := eq (len .) 3 | ternary (index . 1) (get $.Values $component) -}}
automountServiceAccountToken: false
{{- /* Service links would define PARAMO_* variables, which are settings. */}}
enableServiceLinks: false
securityContext: {{- toYaml $.Values.podSecurityContext | nindent 2 }}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with pick $values "nodeSelector" "tolerations" "priorityClassName" "runtimeClassName" "serviceAccountName" }}
{{ toYaml . }}
{{- end }}
{{- $trains := eq $component "worker" }}
{{- $account := $trains | ternary $values.serviceAccount $.Values.serviceAccount }}
{{- if and ($account).create (not $values.serviceAccountName) }}
serviceAccountName: {{ include "paramo.name" $ }}{{ if $trains }}-worker{{ end }}
{{- end }}
{{- if or $values.nodeAffinity $values.antiAffinity }}
affinity:
  {{- with $values.nodeAffinity }}
  nodeAffinity: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if $values.antiAffinity }}
  {{- $peers := dict "matchLabels" (include "paramo.selector" . | fromYaml) }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $peers }}
  podAntiAffinity:
    {{- if eq $values.antiAffinity "required" }}
    requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 6 }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {{- toYaml $term | nindent 10 }}
    {{- end }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {{- toYaml $peers | nindent 6 }}
{{- end }}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- if $.Values.tls.enabled }}
  {{- $roles := dict "worker" "trainer" "admin" "admin" }}
  - name: tls
    secret:
      secretName: {{ include "paramo.name" $ }}-tls-{{ get $roles $component | default "node" }}
      defaultMode: 0440
  {{- end }}
  {{- if and $.Values.snapshots.claim (or (ne $component "worker") $values.command ($values.job).release) }}
  - name: snapshots
    persistentVolumeClaim: {claimName: {{ quote $.Values.snapshots.claim }}}
  {{- end }}
  {{- with $values.volumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* It ends with the volume mounts, so callers can add more. */}}
{{- define "paramo.container" -}}
{{- $ := first . }}
{{- $component := last . }}
{{- $values := eq (len .) 3 | ternary (index . 1) (get $.Values $component) }}
{{- $serves := hasPrefix "serve-" $component }}
{{- $image := include "paramo.image" $ }}
{{- $resources := deepCopy ($values.resources | default dict) }}
{{- with $values.gpus }}
  {{- if and (contains "@" $image) (not $values.image) }}
    {{- fail "the CUDA image has another digest than the main image; set worker.image" }}
  {{- end }}
  {{- $image = print $image "-cuda" }}
  {{- $resources = merge $resources (dict "limits" (dict "nvidia.com/gpu" .)) }}
{{- end -}}
image: {{ $values.image | default $image | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
resources: {{- toYaml $resources | nindent 2 }}
{{- if or $serves (eq $component "server") }}
{{- /* These programs read their memory limit only at the start; see resize.yaml. */}}
resizePolicy:
  - {resourceName: cpu, restartPolicy: NotRequired}
  - {resourceName: memory, restartPolicy: RestartContainer}
{{- end }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with eq $component "worker" | ternary $values.credentialsSecret $.Values.snapshots.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  {{- if eq $component "coordinator" }}
  {{- /* A reference, so that scaling the servers restarts no coordinator. */}}
  - name: PARAMO_SERVERS
    valueFrom: {configMapKeyRef: {name: {{ include "paramo.name" $ }}, key: servers}}
  {{- else if not $serves }}
  - name: PARAMO_ADDRESS
    value: {{ include "paramo.address" $ }}
  {{- end }}
  {{- if eq $component "server" }}
  - name: PARAMO_HOST_ID
    valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
  {{- end }}
  {{- with $values.zoneFrom }}
  - name: PARAMO_ZONE
    valueFrom:
      fieldRef:
        fieldPath: {{ eq . "node" | ternary "spec.nodeName" "metadata.labels['topology.kubernetes.io/zone']" }}
  {{- end }}
  {{- if $.Values.tls.enabled }}
  - {name: PARAMO_TLS_DIR, value: /etc/paramo/tls}
  {{- else if ne $component "admin" }}
  - {name: PARAMO_INSECURE_LISTEN, value: "true"}
  {{- end }}
  {{- with $values.env }}{{ toYaml . | nindent 2 }}{{ end }}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  - {name: tmp, mountPath: /var/tmp}
  {{- if $.Values.tls.enabled }}
  - {name: tls, mountPath: /etc/paramo/tls, readOnly: true}
  {{- end }}
  {{- if and $.Values.snapshots.claim (or (ne $component "worker") $values.command ($values.job).release) }}
  - {name: snapshots, mountPath: /snapshots{{ if $serves }}, readOnly: true{{ end }}}
  {{- end }}
  {{- with $values.volumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* Takes (list CHART_FLAGS USER_FLAGS). The user's flags take precedence. */}}
{{- define "paramo.args" -}}
args:
  {{- range $flag, $value := mergeOverwrite (first .) (last . | default dict) }}
  {{- /* YAML reads an unquoted `on` or `off` as a boolean. */}}
  {{- if and (eq $flag "shm") (kindIs "bool" $value) }}{{ $value = ternary "on" "off" $value }}{{ end }}
  {{- /* toJson prints large numbers without an exponent. */}}
  - {{ printf "--%s=%s" $flag (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
  {{- end }}
{{- end }}
