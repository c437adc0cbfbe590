# shellcheck shell=bash disable=SC2154  # deploy/dev/pods sets the directories
# Builds the image of deploy/helm/example, and runs it on this machine, because
# PyTorch is too slow in the guest. Sourced.

# Stands in for python:3.15-slim, with this machine's certificates for PyPI.
build_python_image() {
  local context=$work/context
  build_base_image
  if buildah inspect --type image localhost/python &>/dev/null; then return; fi
  rm -rf "$context" && mkdir "$context"
  cp /etc/ssl/certs/ca-certificates.crt "$context"
  cat >"$context/Dockerfile" <<END
FROM localhost/debian
RUN apt-get update && apt-get install -y --no-install-recommends python3-venv
RUN python3 -m venv /usr/local
COPY ca-certificates.crt /
ENV PIP_CERT=/ca-certificates.crt
END
  build_image python "$context"
}

build_example() {
  local context=$work/context
  "$root/deploy/wheel" 6>&-
  build_python_image
  rm -rf "$context"
  cp -r "$root/deploy/helm/example" "$context"
  cp "$root"/build/dist/paramo-*.whl "$context"
  build_image shop "$context" --from localhost/python
}

# The program gets the chart's user and variables, a cluster from the wheel's
# own programs, and a network with only loopback.
run_example() {
  local container
  container=$(buildah from --pull-never localhost/shop)
  say "running the example in its image"
  (
    export -f buildah && export work
    unshare --net --pid --fork --kill-child --mount-proc \
      bash -ec 'ip link set lo up; buildah "$@"' bash \
      run --user 65532:65532 "$container" env HOME=/tmp USER=paramo \
      WORLD_SIZE=1 POD_IP=127.0.0.1 MODEL_STORE=/tmp/store OMP_NUM_THREADS=1 \
      python -c 'import os, subprocess, paramo
with paramo.LocalCluster() as cluster:
    os.environ["PARAMO_ADDRESS"] = cluster.address
    subprocess.check_call(["python", "/app/train.py", "--epochs=20"])'
  ) >"$log" 2>&1 || die_with_log "the example failed"
  grep '^promoted version 1$' "$log" || die_with_log "no version was promoted"
  # PyTorch brings several gigabytes of CUDA libraries.
  { buildah rm "$container" && buildah rmi localhost/shop; } >/dev/null
}
