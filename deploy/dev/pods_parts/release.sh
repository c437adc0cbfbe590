# shellcheck shell=bash disable=SC2154  # `steps` sets the directories
# Commands and conditions for the release `paramo`. Sourced.

export HELM_NAMESPACE=manual
rootfs=$PODS_RUN/../rootfs
workers=app.kubernetes.io/component=worker
waits=(--wait --timeout "${timeout}s")

kube() { kubectl --namespace "$HELM_NAMESPACE" "$@"; }
admin() { kube exec deploy/paramo-admin -- "$@"; }
paramo() { admin paramo "$@"; }

install_release() {
  helm install paramo "$chart" --values "$parts/values.yaml" \
    --values "$parts/training.yaml" "${waits[@]}" "$@" >/dev/null
  printf 'nameserver 192.0.2.1\nsearch cluster.local\noptions ndots:5\n' \
    >"$rootfs/etc/resolv.conf"
  copy_secret admin
  copy_secret reader
}

upgrade_release() {
  helm upgrade paramo "$chart" --reuse-values "${waits[@]}" "$@" >/dev/null
}

# copy_secret ROLE  puts the role's certificate into /tmp/ROLE of $rootfs.
copy_secret() {
  local file
  mkdir -p "$rootfs/tmp/$1"
  for file in ca.crt tls.crt tls.key; do
    kube get secret "paramo-tls-$1" --output json |
      jq -r ".data[\"$file\"] | @base64d" |
      install -m 600 /dev/stdin "$rootfs/tmp/$1/$file"
  done
}

# Runs the image's CLI outside the guest, where polling does not slow the pods.
observe() {
  chroot "$rootfs" /usr/bin/paramo "$@" --output json --timeout 1m \
    --address "paramo-coordinator-0.$HELM_NAMESPACE.svc:7700" --tls-dir /tmp/admin
}

# reports FILTER ARGUMENT...  tests a command's JSON output with jq.
reports() {
  local filter=$1 report
  shift
  report=$(observe "$@") && quietly jq -e "$filter" <<<"$report"
}

is_healthy() { reports '.health == "ok"' status; }

is_ready() { quietly kube wait --for condition=Ready --timeout 10s "$@"; }

has_no_pods() { [ -z "$(kube get pods --output name "$@")" ]; }

# Waits until two workers have trained on two more batches.
await_training() {
  local examples
  wait_until reports '.job[0].live == 2' job describe clicks
  examples=$(observe job describe clicks | jq '.job[0].examples')
  wait_until reports ".job[0] | .live == 2 and .examples > $examples + 2047" \
    job describe clicks
}

# Prints the names of the worker pods that are neither ended nor terminating.
worker_pods() {
  kube get pods --selector "$workers" --output json | jq -r '.items[] |
    select(.status.phase != "Failed" and .metadata.deletionTimestamp == null) |
    .metadata.name'
}

# A container restarts after a crash, a failed probe or a lack of memory.
check_no_restarts() {
  local restarted
  restarted=$(kube get pods --output json | jq -r '.items[] |
    select(any(.status.containerStatuses[]?; .restartCount > 0)) |
    .metadata.name')
  [ -z "$restarted" ] || die "containers have restarted in: $restarted"
}

# Prints the Service's reply to a plain gRPC client, on a new connection.
look_up() {
  local tls=$rootfs/tmp/reader address
  address=$(kube get service paramo-serve-clicks -o 'jsonpath={.spec.clusterIP}')
  grpcurl -cacert "$tls/ca.crt" -cert "$tls/tls.crt" -key "$tls/tls.key" \
    -authority paramo-node -connect-timeout 60 -max-time 120 \
    -import-path "$root/proto" -proto paramo/v1/serving.proto \
    -d '{"tables": [{"name": "weight", "keys": [1, 2, 3, 4, 5, 6, 7, 8]}]}' \
    "$address:7730" paramo.v1.Serving/Lookup
}

# serves VERSION  Eight connections almost always reach both copies.
serves() {
  for _ in {1..8}; do
    [ "$(look_up | jq -r .version)" = "$1" ] || return 1
  done
}

# Prints a checksum of each table's keys and values, and the number of weights.
table_checksums() {
  # shellcheck disable=SC2016  # the pod's shell expands it
  admin sh -ec 'cd /tmp
    for table in weight bias schema; do
      rm -f $table.safetensors
      paramo table export clicks.$table $table.safetensors >/dev/null
      sha256sum $table.safetensors
    done
    head -c 100 weight.safetensors | grep -ao "shape.:.[0-9]*" | head -n 1'
}
