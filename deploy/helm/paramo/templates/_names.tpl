{{/* The prefix of all object names. */}}
{{- define "paramo.name" -}}
{{ .Release.Name }}{{ if not (contains "paramo" .Release.Name) }}-paramo{{ end }}
{{- end }}

{{/* Takes (list $ COMPONENT). An empty component selects the whole release. */}}
{{- define "paramo.selector" -}}
app.kubernetes.io/name: paramo
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- with last . }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{/* Takes (list $ SUFFIX). It ends with the labels, so callers can add more. */}}
{{- define "paramo.metadata" -}}
{{- $ := first . -}}
name: {{ include "paramo.name" $ }}{{ with last . }}-{{ . }}{{ end }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "paramo.selector" (list $ "") | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}

{{- define "paramo.address" -}}
{{- range $i := until (int .Values.coordinator.replicas) -}}
{{ if $i }},{{ end }}{{ include "paramo.name" $ }}-coordinator-{{ $i }}.{{ $.Release.Namespace }}.svc:7700
{{- end }}
{{- end }}

{{/* Takes the root. A digest in any of the three values pins the image. */}}
{{- define "paramo.image" -}}
{{- $repository := .Values.image.repository }}
{{- $tag := .Values.image.tag | default "" }}
{{- $digests := list .Values.image.digest }}
{{- if contains "@" $repository }}
  {{- $digests = append $digests (splitList "@" $repository | last) }}
  {{- $repository = splitList "@" $repository | first }}
{{- end }}
{{- if contains ":" $tag }}
  {{- $digests = append $digests (splitList "@" $tag | last) }}
  {{- $tag = regexReplaceAll "@?[^@]*$" $tag "" }}
{{- end }}
{{- $digests = compact $digests | uniq }}
{{- if gt (len $digests) 1 }}
  {{- fail "image.repository, image.tag and image.digest give different digests" }}
{{- end }}
{{- if contains ":" (base $repository) }}
  {{- if or $tag (not $digests) }}
    {{- fail "image.repository must not include a tag; put it in image.tag" }}
  {{- end }}
{{- end }}
{{- if not $digests }}{{ $tag = $tag | default .Chart.AppVersion }}{{ end }}
{{- $repository }}{{ with $tag }}:{{ . }}{{ end }}{{ range $digests }}@{{ . }}{{ end }}
{{- end }}

{{- define "paramo.snapshotStore" -}}
{{ if .Values.snapshots.claim }}/snapshots{{ else }}{{ .Values.snapshots.url }}{{ end }}
{{- end }}
