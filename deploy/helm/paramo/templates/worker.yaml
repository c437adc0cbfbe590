{{- if .Values.worker.job }}
{{- $this := list . "worker" }}
{{- $worker := .Values.worker }}
{{- /* A Job is immutable, so other `worker` values give it another name. */}}
{{- $suffix := print "worker-" (toJson $worker | sha256sum | trunc 8) }}
{{- $name := print (include "paramo.name" .) "-" $suffix }}
{{- $flags := dict "job" "/etc/paramo/job/job.yaml" "listen" "$(POD_IP):0" }}
{{- with $worker.gpus }}
  {{- $_ := set $flags "device" (print "cuda:" (until (int .) | join ",")) }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "paramo.metadata" (list . $suffix) | nindent 2 }}
data:
  job.yaml: | {{- toYaml $worker.job | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "paramo.metadata" (list . $suffix) | nindent 2 }}
spec:
  # Without `completions`, no pod is created once one has succeeded.
  parallelism: {{ required "worker.job.workers is required" $worker.job.workers }}
  backoffLimit: {{ int $worker.backoffLimit }}
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget, status: "True"}]
      - action: FailJob  # Invalid flags or an invalid job file.
        onExitCodes: {operator: In, values: [2, 78]}
  template:
    metadata: {{- include "paramo.podMetadata" $this | nindent 6 }}
    {{- /* Upgrading the cluster must not run a finished job again. */}}
    {{- with lookup "batch/v1" "Job" .Release.Namespace $name }}
    spec: {{- toYaml .spec.template.spec | nindent 6 }}
    {{- else }}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 120
      {{- include "paramo.pod" $this | nindent 6 }}
        - {name: job, configMap: {name: {{ $name }}}}
        {{- if $worker.gpus }}
        - {name: shm, emptyDir: {medium: Memory}}  # NCCL needs more than 64 MiB.
        {{- end }}
      initContainers:
        - name: wait-for-cluster
          command:
            - sh
            - -c
            - trap 'exit 1' TERM; until paramo shard describe 0 | grep serving; do sleep 2; done
          {{- include "paramo.container" $this | nindent 10 }}
      containers:
        - name: worker
          # A pod that starts after the end must not train the model again.
          command:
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
          {{- include "paramo.args" (list $flags $worker.flags) | nindent 10 }}
          {{- include "paramo.container" $this | nindent 10 }}
            - {name: job, mountPath: /etc/paramo/job, readOnly: true}
            {{- if $worker.gpus }}
            - {name: shm, mountPath: /dev/shm}
            {{- end }}
    {{- end }}
{{- end }}
