# The release of the steps after `smoke`. Its job trains until it is stopped.
shards: 4
server: {replicas: 2}
snapshots: {claim: store}
worker:
  job:
    job: clicks
    workers: 2
    epochs: 1000000
    data: {format: libsvm, file: /data/train, global_batch: 1024}
    model: {kind: logistic}
    optimizer: {rule: adagrad, lr: 0.01}
  flags: {slow-factor: 1000}  # Leaves processor time for the other pods.
  resources: {requests: {cpu: 50m, memory: 128Mi}}
  volumes: [{name: data, configMap: {name: data}}]
  volumeMounts: [{name: data, mountPath: /data}]
