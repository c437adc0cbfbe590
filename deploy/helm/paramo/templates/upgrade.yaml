{{- /* Refuses an upgrade that would fail halfway or cause an outage. Helm
renders every template before it changes anything. */}}
{{- $name := include "paramo.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $config := lookup "v1" "ConfigMap" $namespace $name | dig "data" dict }}
{{- $coordinator := include "paramo.liveSet" (list . "coordinator") | fromJson }}
{{- $flags := .Values.coordinator.flags | default dict }}
{{- $impossible := list }}
{{- $unsafe := list }}

{{- $shards := dig "shards" .Values.shards $flags | toString }}
{{- $liveShards := include "paramo.liveShards" . }}
{{- $liveFactor := $config.replicationFactor }}
{{- range dig "spec" "template" "spec" "containers" list $coordinator }}
  {{- range eq .name "coordinator" | ternary .args list }}
    {{- if hasPrefix "--replicas=" . }}{{ $liveFactor = trimPrefix "--replicas=" . }}{{ end }}
  {{- end }}
{{- end }}
{{- $changesShards := and $liveShards (ne $shards "0") (ne $liveShards $shards) }}
{{- if and $changesShards (eq $liveShards "0") }}
  {{- $impossible = append $impossible "shards cannot change from the number that the coordinator chose; leave it at 0, or restore a snapshot into a new release" }}
{{- else if $changesShards }}
  {{- $impossible = append $impossible (printf "shards cannot change from %s; restore a snapshot into a new release" $liveShards) }}
{{- end }}

{{- /* A StatefulSet's volumeClaimTemplates are immutable. */}}
{{- range $component := list "server" "coordinator" }}
{{- with include "paramo.liveSet" (list $ $component) | fromJson }}
  {{- $values := get $.Values $component }}
  {{- $claims := .spec.volumeClaimTemplates }}
  {{- $onEtcd := dig "etcd" "endpoints" list $values | empty | not }}
  {{- if ne $onEtcd (empty $claims) }}
    {{- $impossible = append $impossible "the coordinator's store cannot move between a volume and etcd; keep coordinator.etcd.endpoints as it was, or restore a snapshot into a new release" }}
  {{- else if $claims }}
    {{- $claim := (first $claims).spec }}
    {{- $size := $claim.resources.requests.storage }}
    {{- $growth := sub (include "paramo.bytes" $values.storage.size) (include "paramo.bytes" $size) }}
    {{- $orphan := printf "`kubectl -n %s delete statefulset %s-%s --cascade=orphan`, which leaves the pods running, and upgrade again" $namespace $name $component }}
    {{- if gt $growth 0 }}
      {{- $impossible = append $impossible (printf "%s.storage.size cannot change from %s in place; to grow the volumes, run `kubectl -n %s patch pvc data-%s-%s-N -p '{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"%s\"}}}}'` for each pod N, then %s" $component $size $namespace $name $component $values.storage.size $orphan) }}
    {{- else if lt $growth 0 }}
      {{- $impossible = append $impossible (printf "%s.storage.size cannot change from %s, because volumes do not shrink; to apply it to new volumes only, run %s" $component $size $orphan) }}
    {{- end }}
    {{- $class := $claim.storageClassName | default "" }}
    {{- if ne $class ($values.storage.className | default "") }}
      {{- $impossible = append $impossible (printf "%s.storage.className cannot change from %q; to apply it to new volumes only, run %s" $component $class $orphan) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{- $factor := dig "replicas" .Values.replicationFactor $flags | int }}
{{- if lt $factor (int $liveFactor) }}
  {{- $unsafe = append $unsafe (printf "replicationFactor would fall from %s to %d, which deletes copies of every shard" $liveFactor $factor) }}
{{- end }}

{{- with lookup "apps/v1" "Deployment" $namespace (print $name "-admin") }}
  {{- $hadTls := false }}
  {{- range .spec.template.spec.volumes }}
    {{- if eq (dig "secret" "secretName" "" .) (print $name "-tls-admin") }}{{ $hadTls = true }}{{ end }}
  {{- end }}
  {{- $ca := lookup "v1" "Secret" $namespace (print $name "-tls-ca") }}
  {{- $restart := "pods and clients cannot reach each other until all are restarted together" }}
  {{- if ne $hadTls $.Values.tls.enabled }}
    {{- $unsafe = append $unsafe (printf "tls.enabled would turn TLS %s; %s" (ternary "off" "on" $hadTls) $restart) }}
  {{- else if and $hadTls (eq $.Values.tls.source "helm") (not $ca) }}
    {{- $unsafe = append $unsafe (printf "tls.source helm would create a new CA, because there is no Secret %s-tls-ca; %s" $name $restart) }}
  {{- else if and $hadTls (ne $.Values.tls.source "helm") (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $ca | eq $.Release.Name) }}
    {{- $unsafe = append $unsafe (printf "tls.source %s would delete the CA and the certificates that Helm created; %s" $.Values.tls.source $restart) }}
  {{- end }}
{{- end }}

{{- /* Only the cluster knows what is drained, so drain-check.yaml asks it. */}}
{{- with include "paramo.removedServers" . }}
  {{- if not (dig "status" "readyReplicas" 0 $coordinator) }}
    {{- $unsafe = append $unsafe (printf "server.replicas would remove %s, and no coordinator is ready to confirm that they are drained; run `paramo server drain NAME` for each once it is" .) }}
  {{- end }}
{{- end }}

{{- if include "paramo.forced" . }}{{ $unsafe = list }}{{ end }}
{{- with concat $impossible $unsafe }}
  {{- $advice := "If you did not mean to change these values, pass --reuse-values or your values file." }}
  {{- if not $impossible }}
    {{- $advice = printf "%s To go ahead, add --set forceRevision=%d." $advice $.Release.Revision }}
    {{- with include "paramo.removedServers" $ }}
      {{- $advice = printf "%s That also removes %s, drained or not." $advice . }}
    {{- end }}
  {{- end }}
  {{- fail (printf "nothing was changed:\n- %s\n%s" (join "\n- " .) $advice) }}
{{- end }}
