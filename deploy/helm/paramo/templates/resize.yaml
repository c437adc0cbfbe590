{{- /* A resize of the memory restarts a container (_pod.tpl), and Kubernetes asks
no disruption budget first. Pods can be resized in place since its release 1.33. */}}
{{- if and (not .Values.allowMemoryResize) (semverCompare ">=1.33.0-0" .Capabilities.KubeVersion.Version) }}
{{- $name := printf "%s.%s.resize" (include "paramo.name" .) .Release.Namespace }}
{{- $metadata := omit (include "paramo.metadata" (list . "") | fromYaml) "name" "namespace" | merge (dict "name" $name) -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    objectSelector:
      matchLabels: {{- include "paramo.selector" (list . "") | nindent 8 }}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/resize]}
  variables:
    {{- range $variable, $pod := dict "before" "oldObject" "after" "object" }}
    - name: {{ $variable }}
      expression: >-
        dyn({{ $pod }}.spec.containers).filter(c, c.name in ['server', 'serve']).map(c,
          [c.?resources.?requests.?memory.orValue(''), c.?resources.?limits.?memory.orValue('')])
    {{- end }}
  validations:
    - expression: variables.before == variables.after
      message: >-
        resizing the memory restarts this pod, perhaps together with another replica of its shards;
        change the chart's values or evict the pod, which replaces one pod at a time
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
