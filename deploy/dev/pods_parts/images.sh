# shellcheck shell=bash disable=SC2154  # deploy/dev/pods sets the directories
# Builds the images with Buildah, and puts them into the node's store. Sourced.

# It needs no container runtime, and keeps its images and mounts to itself.
buildah() {
  unshare --mount --propagation private env BUILDAH_ISOLATION=chroot \
    buildah --root "$work/images" --runroot "$work/images/run" "$@"
}

# build_image NAME CONTEXT [FLAG...]
build_image() {
  local name=$1 context=$2
  shift 2
  say "building the image $name"
  buildah bud --pull-never --tag "localhost/$name" "$@" "$context" \
    >"$log" 2>&1 || die_with_log "building the image $name failed"
}

# Stands in for debian:13-slim, so that no registry is needed.
build_base_image() {
  if buildah inspect --type image localhost/debian &>/dev/null; then return; fi
  printf 'FROM scratch\nCOPY . /\nENV PATH=%s\n' \
    /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin >"$work/debian.Dockerfile"
  build_image debian "$work/debian" --file "$work/debian.Dockerfile"
}

# Also stands in for micromamba's image, and trusts this machine's certificates.
build_builder_image() {
  local context=$work/context
  build_base_image
  rm -rf "$context" && mkdir "$context"
  command -v micromamba >/dev/null || die "compiling the image needs micromamba"
  cp "$(command -v micromamba)" /etc/ssl/certs/ca-certificates.crt "$context"
  cat >"$context/Dockerfile" <<END
FROM localhost/debian
COPY micromamba /usr/bin/
COPY ca-certificates.crt /
ENV PIP_CERT=/ca-certificates.crt MAMBA_SSL_VERIFY=/ca-certificates.crt
END
  build_image builder "$context" --layers
}

compile_image() {
  build_builder_image
  build_image paramo:pods "$root" --file "$root/deploy/docker/Dockerfile" \
    --layers --build-arg BASE=localhost/builder --build-arg JOBS="$(build_jobs)" \
    --build-arg MICROMAMBA=localhost/builder --build-arg ROOTFS=compiled
}

# package_image SCRIPT FILE...  uses that script of deploy/docker.
package_image() {
  local context=$work/context
  rm -rf "$context"
  { buildah rm --all && buildah rmi --prune; } >"$log" 2>&1 ||
    die_with_log "deleting earlier images failed"
  "$root/deploy/docker/$1" "$context/build/rootfs" "${@:2}"
  build_image paramo:pods "$context" --file "$root/deploy/docker/Dockerfile" \
    --build-arg ROOTFS=prebuilt
}

# The emulated node would need minutes to unpack an image, so its containerd
# does that here, without a network and without running a container.
import_images() {
  local context=$work/context name
  rm -rf "$context" "$work/rootfs" "$work/guest/node/containerd"
  mkdir "$context"
  printf 'FROM localhost/paramo:pods\nCMD ["sleep", "inf"]\n' \
    >"$context/Dockerfile"
  # The steps run the CLI of $work/rootfs.
  build_image pause:pods "$context" --output "$work/rootfs"
  # Abseil reads this device, which a container has and a chroot lacks.
  mknod -m 444 "$work/rootfs/dev/urandom" c 1 9
  for name in paramo pause; do
    buildah push "localhost/$name:pods" \
      "docker-archive:$work/guest/tmp/$name.tar:localhost/$name:pods" \
      >"$log" 2>&1 || die_with_log "exporting the image $name failed"
  done
  # shellcheck disable=SC2016  # the inner shell expands it
  in_system "$work/guest" unshare --net sh -ec '
    echo "version = 2
          disabled_plugins = [\"io.containerd.grpc.v1.cri\"]" >/tmp/import.toml
    containerd --config /tmp/import.toml --root /node/containerd &
    for image in /tmp/*.tar; do
      ctr --connect-timeout 60s --namespace k8s.io images import "$image"
    done
    kill $! && wait' >"$log" 2>&1 || die_with_log "importing the images failed"
  rm "$work"/guest/tmp/*.tar
}
