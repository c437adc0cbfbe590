{{- define "paramo.workerGrace" -}}
{{ .Values.worker.terminationGracePeriodSeconds | default 120 | int }}
{{- end }}

{{/* A Job is immutable, so other `worker` values give it another name. */}}
{{- define "paramo.workerSuffix" -}}
worker-{{ toJson .Values.worker | sha256sum | trunc 8 }}
{{- end }}

{{/* Takes the root, and begins the list `command`. A Deployment restarts a
container that succeeds, so there a shell outlives the program. It ends `sleep`
with SIGKILL, because a child that has only just been forked loses SIGTERM. */}}
{{- define "paramo.workerCommand" -}}
command:
{{- if eq (.Values.worker.kind | default "Job") "Deployment" }}
  - sh
  - -c
  - |
    trap 'kill $!; wait $!; exit $?' TERM
    "$@" &
    wait $! || exit
    trap 'kill -s KILL $!; exit 143' TERM
    sleep 2147483647 &
    echo "the worker has finished; this pod idles until the Deployment is removed"
    wait $!
  - worker
{{- end }}
{{- end }}

{{/* The two kinds of worker container. Each takes the root, and ends with the
volume mounts. */}}

{{- define "paramo.builtInWorker" -}}
{{- $worker := .Values.worker }}
{{- $flags := dict "job" "/etc/paramo/job/job.yaml" "listen" "$(POD_IP):0" }}
{{- if $worker.cache }}{{ $_ := set $flags "cache-dir" "/cache" }}{{ end }}
{{- with $worker.run }}{{ $_ := set $flags "day" . }}{{ end }}
{{- with $worker.gpus }}
  {{- $_ := set $flags "device" (print "cuda:" (until (int .) | join ",")) }}
{{- end -}}
{{ include "paramo.workerCommand" . }}
  {{- /* With `release`, a worker knows by itself what is left of its day. */}}
  {{- if $worker.job.release }}
  - paramo-worker
  {{- else }}
  # A pod that starts after the end must not train the model again.
  - sh
  - -c
  - |
    until report=`paramo job describe "$0" --output json 2>&1` ||
      echo "$report" | grep -q 'no job is named'; do
      echo "$report"; sleep 2
    done
    if echo "$report" | grep -Eq '"phase": *"(done|stopped)"'; then
      echo "job $0 has ended; to train again, rename or delete it"
    else
      exec paramo-worker "$@"
    fi
  - {{ required "worker.job.job is required" $worker.job.job | quote }}
  {{- end }}
{{ include "paramo.args" (list $flags $worker.flags) }}
{{ include "paramo.container" (list . "worker") }}
  - {name: job, mountPath: /etc/paramo/job, readOnly: true}
  {{- if $worker.cache }}
  - {name: example-cache, mountPath: /cache}
  {{- end }}
{{- end }}

{{- define "paramo.ownWorker" -}}
{{- $worker := deepCopy .Values.worker }}
{{- /* toJson prints large numbers without an exponent. Kubernetes would expand
$(NAME) in a variable's value, and turns $$ into $. */}}
{{- $run := dig "run" "" $worker }}
{{- $run = kindIs "string" $run | ternary $run (toJson $run) | replace "$" "$$" }}
{{- /* The step may take half of the grace period, and the save the rest. */}}
{{- $grace := div (include "paramo.workerGrace" .) 2 | max 1 }}
{{- $launch := dict "fieldRef" (dict "fieldPath" "metadata.labels['batch.kubernetes.io/controller-uid']") }}
{{- /* A Deployment's pods have no uid in common. Later upgrades keep the pod
spec, and with it this revision. */}}
{{- if eq ($worker.kind | default "Job") "Deployment" }}
  {{- $launch = printf "%s-%d" (include "paramo.workerSuffix" .) .Release.Revision }}
{{- end }}
{{- /* The image is read-only and may not know the pod's user, but PyTorch needs
a home and a user name for its caches. */}}
{{- $defaults := dict
  "WORLD_SIZE" (dig "replicas" 1 $worker | toString)
  "MODEL_STORE" (include "paramo.snapshotStore" .)
  "PARAMO_RUN" $run
  "PARAMO_GRACE_SECONDS" (toString $grace)
  "PARAMO_LAUNCH" $launch
  "HOME" "/tmp"
  "USER" "paramo"
  "PYTHONUNBUFFERED" "1" }}
{{- $env := $worker.env | default list }}
{{- range $env }}{{ $_ := unset $defaults .name }}{{ end }}
{{- range $name, $value := $defaults }}
  {{- $key := kindIs "map" $value | ternary "valueFrom" "value" }}
  {{- if $value }}{{ $env = prepend $env (dict "name" $name $key $value) }}{{ end }}
{{- end -}}
{{ include "paramo.workerCommand" . }}
  {{- range $worker.command }}
  - {{ toJson . }}
  {{- end }}
{{ include "paramo.container" (list . (set $worker "env" $env) "worker") }}
{{- end }}
