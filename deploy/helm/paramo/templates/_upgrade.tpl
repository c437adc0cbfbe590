{{/* What the installed release looks like. `lookup` finds nothing at the first
installation and under `helm template`. */}}

{{/* Takes (list $ COMPONENT). Returns the StatefulSet as JSON. */}}
{{- define "paramo.liveSet" -}}
{{- $ := first . -}}
{{ lookup "apps/v1" "StatefulSet" $.Release.Namespace (print (include "paramo.name" $) "-" (last .)) | toJson }}
{{- end }}

{{/* Returns the pods that this upgrade removes, separated by spaces. While
volumes grow there is no StatefulSet, but the ConfigMap has the count. */}}
{{- define "paramo.removedServers" -}}
{{- $name := include "paramo.name" . }}
{{- $recorded := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "servers" 0 }}
{{- $live := include "paramo.liveSet" (list . "server") | fromJson | dig "spec" "replicas" $recorded }}
{{- $pods := list }}
{{- range untilStep (int .Values.server.replicas) (int $live) 1 }}
  {{- $pods = append $pods (printf "%s-server-%d" $name .) }}
{{- end }}
{{- join " " $pods }}
{{- end }}

{{/* Returns the installed number of shards, or 0 if the coordinator chose it. */}}
{{- define "paramo.liveShards" -}}
{{- $shards := lookup "v1" "ConfigMap" .Release.Namespace (include "paramo.name" .) | dig "data" "shards" "" }}
{{- range include "paramo.liveSet" (list . "coordinator") | fromJson | dig "spec" "template" "spec" "containers" list }}
  {{- range eq .name "coordinator" | ternary .args list }}
    {{- if and (hasPrefix "--shards=" .) (ne . "--shards=0") }}{{ $shards = trimPrefix "--shards=" . }}{{ end }}
  {{- end }}
{{- end }}
{{- $shards }}
{{- end }}

{{/* The value names one revision, so --reuse-values cannot carry it over. */}}
{{- define "paramo.forced" -}}
{{ if eq (int .Values.forceRevision) .Release.Revision }}true{{ end }}
{{- end }}

{{/* Takes a Kubernetes quantity, which the API server may have respelled. */}}
{{- define "paramo.bytes" -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) }}
{{- $base := hasSuffix "i" $unit | ternary 1024 1000 }}
{{- $bytes := trimSuffix $unit (toString .) | float64 }}
{{- if eq $unit "m" }}{{ $bytes = divf $bytes 1000 }}{{ end }}
{{- range until (get (dict "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trimSuffix "i" $unit) | int) }}
  {{- $bytes = mulf $bytes $base }}
{{- end }}
{{- printf "%.0f" $bytes }}
{{- end }}
