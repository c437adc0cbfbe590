{{- if or .Values.worker.job .Values.worker.command }}
{{- $this := list . "worker" }}
{{- $worker := .Values.worker }}
{{- $suffix := include "paramo.workerSuffix" . }}
{{- $name := print (include "paramo.name" .) "-" $suffix }}
{{- $kind := $worker.kind | default "Job" }}
{{- $api := eq $kind "Job" | ternary "batch/v1" "apps/v1" }}
{{- $count := dig "replicas" 1 $worker }}
{{- if $worker.job }}{{ $count = $worker.job.workers | default 1 }}{{ end }}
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
apiVersion: {{ $api }}
kind: {{ $kind }}
metadata: {{- include "paramo.metadata" (list . $suffix) | nindent 2 }}
spec:
  {{- if eq $kind "Deployment" }}
  replicas: {{ $count }}
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "paramo.selector" $this | nindent 6 }}
  {{- else }}
  # Without `completions`, no pod is created once one has succeeded.
  parallelism: {{ $count }}
  backoffLimit: {{ int $worker.backoffLimit }}
  # An ignored failure still doubles the delay before the next pod, up to ten
  # minutes (Kubernetes issue 130881). A Deployment has no such delay.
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
      {{- if $worker.job }}
      - action: FailJob  # The day's version was not promoted.
        onExitCodes: {operator: In, values: [4]}
      {{- end }}
  {{- end }}
  template:
    metadata: {{- include "paramo.podMetadata" $this | nindent 6 }}
    {{- /* Upgrading the cluster must not run a finished job again. */}}
    {{- with lookup $api $kind .Release.Namespace $name }}
    spec: {{- toYaml .spec.template.spec | nindent 6 }}
    {{- else }}
    spec:
      restartPolicy: {{ eq $kind "Job" | ternary "Never" "Always" }}
      terminationGracePeriodSeconds: {{ include "paramo.workerGrace" . }}
      {{- if $worker.command }}
      # As process 1, a program would ignore SIGTERM until its first step.
      shareProcessNamespace: true
      {{- end }}
      {{- include "paramo.pod" $this | nindent 6 }}
        {{- if $worker.job }}
        - {name: job, configMap: {name: {{ $name }}}}
        {{- end }}
        {{- with $worker.cache }}
        - name: example-cache
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                resources: {requests: {storage: {{ quote .size }}}}
                {{- with .className }}
                storageClassName: {{ quote . }}
                {{- end }}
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
