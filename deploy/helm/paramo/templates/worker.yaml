{{- if or .Values.worker.job .Values.worker.command }}
{{- $this := list . "worker" }}
{{- $worker := .Values.worker }}
{{- /* A Job is immutable, so other `worker` values give it another name. */}}
{{- $suffix := print "worker-" (toJson $worker | sha256sum | trunc 8) }}
{{- $name := print (include "paramo.name" .) "-" $suffix }}
{{- /* NCCL and PyTorch's DataLoader need more than the default 64 MiB. */}}
{{- $shm := or $worker.gpus $worker.command }}
{{- range $worker.volumeMounts }}{{ if eq .mountPath "/dev/shm" }}{{ $shm = false }}{{ end }}{{ end }}
{{- if $worker.job }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "paramo.metadata" (list . $suffix) | nindent 2 }}
data:
  job.yaml: | {{- toYaml $worker.job | nindent 4 }}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata: {{- include "paramo.metadata" (list . $suffix) | nindent 2 }}
spec:
  # Without `completions`, no pod is created once one has succeeded.
  {{- if $worker.command }}
  parallelism: {{ dig "replicas" 1 $worker }}
  {{- else }}
  parallelism: {{ required "worker.job.workers is required" $worker.job.workers }}
  {{- end }}
  backoffLimit: {{ int $worker.backoffLimit }}
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget, status: "True"}]
      {{- if $worker.command }}
      - action: Ignore  # The worker has saved after SIGTERM.
        onExitCodes: {operator: In, values: [143]}
      {{- end }}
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
      terminationGracePeriodSeconds: {{ include "paramo.workerGrace" . }}
      {{- if $worker.command }}
      # As process 1, a program would ignore SIGTERM until its first step.
      shareProcessNamespace: true
      {{- end }}
      {{- include "paramo.pod" $this | nindent 6 }}
        {{- if $worker.job }}
        - {name: job, configMap: {name: {{ $name }}}}
        {{- end }}
        {{- if $shm }}
        - {name: shm, emptyDir: {medium: Memory}}
        {{- end }}
      initContainers:
        - name: wait-for-cluster
          command:
            - sh
            - -c
            - trap 'exit 1' TERM; until paramo shard describe 0 | grep serving; do sleep 2; done
          {{- /* The user's image need not have a shell or the CLI. */}}
          {{- $waiter := empty $worker.command | ternary $worker (pick $worker "resources") }}
          {{- include "paramo.container" (list . $waiter "worker") | nindent 10 }}
      containers:
        - name: worker
          {{- include (empty $worker.command | ternary "paramo.builtInWorker" "paramo.ownWorker") . | nindent 10 }}
            {{- if $shm }}
            - {name: shm, mountPath: /dev/shm}
            {{- end }}
    {{- end }}
{{- end }}
