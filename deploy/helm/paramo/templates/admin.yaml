{{- $this := list . "admin" }}
{{- $name := include "paramo.name" . }}
{{- $store := include "paramo.snapshotStore" . }}
{{- $every := .Values.snapshots.every -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "paramo.metadata" $this | nindent 2 }}
spec:
  strategy: {type: Recreate}  # An old pod must not apply its schedule last.
  selector:
    matchLabels: {{- include "paramo.selector" $this | nindent 6 }}
  template:
    metadata: {{- include "paramo.podMetadata" $this | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 1
      {{- include "paramo.pod" $this | nindent 6 }}
      containers:
        # An init container would block `kubectl exec` while the cluster is
        # broken, so the main container applies the schedule.
        - name: admin
          command:
            - sh
            - -c
            - |
              until
              {{- if and $store (ne $every "never") }}
                paramo shard describe 0 | grep serving &&
                  paramo snapshot schedule {{ $name }} --to "$1" --keep {{ int .Values.snapshots.keep }}
                {{- if ne $every "adaptive" }} --every {{ $every }}{{ end }}
              {{- else }}
                paramo snapshot schedules >/tmp/.schedules &&
                  if grep -q '^{{ $name }} ' /tmp/.schedules; then
                    paramo snapshot unschedule {{ $name }}
                  fi
              {{- end }}
              do sleep 2; done
              touch /tmp/.ready
              exec sleep inf
            - admin
            - {{ quote $store }}
          startupProbe:
            exec: {command: [test, -e, /tmp/.ready]}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 100000
          {{- include "paramo.container" $this | nindent 10 }}
