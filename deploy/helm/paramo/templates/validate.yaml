{{- /* Rules that span several values. values.schema.json has the others, and
upgrade.yaml those about changes. */}}
{{- $name := include "paramo.name" . }}
{{- /* A StatefulSet's name has at most 52 characters; "-coordinator" takes 12. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,39}$" $name) }}
  {{- fail (printf "choose another release name: %q must start with a letter, and have no dots and at most 40 characters" $name) }}
{{- end }}
{{- with .Values }}
{{- if gt (int .replicationFactor) (int .server.replicas) }}
  {{- fail "replicationFactor must not exceed server.replicas" }}
{{- end }}
{{- if and (gt (int .coordinator.replicas) 1) (not .coordinator.etcd.endpoints) }}
  {{- fail "several coordinators need coordinator.etcd.endpoints" }}
{{- end }}
{{- if ne (empty .coordinator.etcd.user) (empty .coordinator.etcd.passwordSecret) }}
  {{- fail "set coordinator.etcd.user and coordinator.etcd.passwordSecret together" }}
{{- end }}
{{- if and .coordinator.etcd.clientSecret (not .coordinator.etcd.caSecret) }}
  {{- fail "coordinator.etcd.clientSecret needs coordinator.etcd.caSecret" }}
{{- end }}
{{- if and .tls.enabled .coordinator.etcd.endpoints (not .coordinator.etcd.caSecret) (not (dig "flags" "insecure-etcd" false .coordinator)) }}
  {{- fail "etcd would be reached without TLS; set coordinator.etcd.caSecret, or coordinator.flags.insecure-etcd=true if the network is trusted" }}
{{- end }}
{{- if and .snapshots.url .snapshots.claim }}
  {{- fail "set only one of snapshots.url and snapshots.claim" }}
{{- end }}
{{- if and .tls.enabled (.worker.job).release (not (or .snapshots.url .snapshots.claim (get (.coordinator.flags | default dict) "snapshot-locations"))) }}
  {{- fail "worker.job.release needs a store that trainers may write: set snapshots.url or snapshots.claim, and release.store to that store" }}
{{- end }}
{{- $allowed := include "paramo.snapshotStore" $ | trimSuffix "/" }}
{{- if and $allowed (.worker.job).release (not (get (.coordinator.flags | default dict) "snapshot-locations")) }}
  {{- if not (hasPrefix (print $allowed "/") (print .worker.job.release.store "/")) }}
    {{- fail (printf "the cluster may write only to %s; set worker.job.release.store to that store" $allowed) }}
  {{- end }}
{{- end }}
{{- if and .tls.enabled (eq .tls.source "cert-manager") (eq (empty .tls.issuerRef.name) (empty .tls.createIssuer)) }}
  {{- fail "tls.source cert-manager needs tls.issuerRef.name or tls.createIssuer, but not both" }}
{{- end }}
{{- if and .monitoring.enabled .networkPolicy.enabled (not .networkPolicy.metrics) }}
  {{- fail "the NetworkPolicy would block Prometheus; list it in networkPolicy.metrics" }}
{{- end }}
{{- if and (dig "serviceAccount" "annotations" dict .AsMap) (not .serviceAccount.create) }}
  {{- fail "serviceAccount.annotations needs serviceAccount.create" }}
{{- end }}
{{- end }}
{{- with .Values.worker }}
{{- if and (.serviceAccount).annotations (not .serviceAccount.create) }}
  {{- fail "worker.serviceAccount.annotations needs worker.serviceAccount.create" }}
{{- end }}
{{- if and .command (or .job .flags .cache) }}
  {{- fail "worker.job, worker.flags and worker.cache are for the built-in worker; remove them or worker.command" }}
{{- end }}
{{- if and .command (not .image) }}
  {{- fail "worker.command needs worker.image, because Paramo's image has no Python" }}
{{- end }}
{{- if and .job (not .job.release) (dig "run" "" . | toString) }}
  {{- fail "worker.run is for worker.command and worker.job.release; to train again, change worker.job.job" }}
{{- end }}
{{- if and .job (hasKey . "replicas") }}
  {{- fail "worker.replicas is for worker.command; set worker.job.workers instead" }}
{{- end }}
{{- end }}
