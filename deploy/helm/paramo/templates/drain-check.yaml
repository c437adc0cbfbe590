{{- /* Before an upgrade removes servers, asks the cluster whether they are
drained. If this hook fails, Helm changes nothing else. */}}
{{- $removed := include "paramo.removedServers" . }}
{{- if and $removed (not (include "paramo.forced" .)) }}
{{- $this := list . "admin" -}}
apiVersion: v1
kind: Pod
metadata:
  {{- /* The labels admit it to the NetworkPolicy, but not to the Deployment. */}}
  name: {{ include "paramo.name" . }}-servers-are-drained
  namespace: {{ quote .Release.Namespace }}
  {{- $metadata := include "paramo.podMetadata" $this | fromYaml }}
  labels: {{- set $metadata.labels "app.kubernetes.io/component" "drain-check" | toYaml | nindent 4 }}
  annotations:
    {{- with $metadata.annotations }}{{ toYaml . | nindent 4 }}{{ end }}
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  restartPolicy: Never
  {{- /* The upgrade has yet to create what the new values refer to. */}}
  {{- $admin := lookup "apps/v1" "Deployment" .Release.Namespace (print (include "paramo.name" .) "-admin") }}
  {{- $spec := dig "spec" "template" "spec" dict $admin }}
  {{- if not $spec }}
    {{- fail (printf "nothing was changed: there is no admin Deployment to confirm that %s are drained; upgrade without lowering server.replicas first" $removed) }}
  {{- end }}
  {{- omit $spec "containers" "restartPolicy" | toYaml | nindent 2 }}
  containers:
    - name: check
      command:
        - sh
        - -c
        - |
          servers=`paramo server list --output json --timeout 30s` || exit 1
          for name; do
            busy=`echo "$servers" | tr '{' '\n' | grep -E "\"name\": *\"$name\"" |
              grep -E '"drained": *false|"(shards|replicas)": *[1-9]'`
            if [ -n "$busy" ]; then
              echo "$name is not drained and empty; run: paramo server drain $name"
              failed=1
            fi
          done
          exit ${failed:-0}
        - check
        {{- splitList " " $removed | toYaml | nindent 8 }}
      {{- omit (first $spec.containers) "name" "command" "startupProbe" | toYaml | nindent 6 }}
{{- end }}
