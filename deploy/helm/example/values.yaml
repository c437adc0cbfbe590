# Trains a PyTorch model and serves it. See docs/operate/kubernetes.md.
snapshots:
  url: s3://models/paramo
  credentialsSecret: s3
worker:
  image: shop:1
  command: [python, /app/train.py, --epochs=20]
  replicas: 2
  credentialsSecret: s3
  resources:
    requests: {cpu: 1, memory: 1Gi}
  env: [{name: OMP_NUM_THREADS, value: "1"}]
serving:
  shop: {copies: 2}
