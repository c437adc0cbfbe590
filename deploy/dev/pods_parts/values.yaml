# Small requests and long timeouts, for one emulated node with one processor.
image: {repository: localhost/paramo, tag: pods, pullPolicy: Never}
server:
  resources: {requests: {cpu: 50m, memory: 256Mi}, limits: {memory: 1Gi}}
coordinator:
  resources: {requests: {cpu: 50m}}
  flags: {failure-timeout: 15s}
admin:
  env: [{name: PARAMO_TIMEOUT, value: 2m}]
