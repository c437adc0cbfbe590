# shellcheck shell=bash disable=SC2154  # deploy/dev/pods sets the directories
# Makes a minimal Debian 12, and from it the node's system disk. Sourced.

# in_system DIRECTORY COMMAND...  Its mounts and processes end with the command.
in_system() {
  local system=$1
  shift
  unshare --mount --propagation private --pid --fork --kill-child \
    --root="$system" --mount-proc env -i PATH=/usr/sbin:/usr/bin \
    DEBIAN_FRONTEND=noninteractive "$@"
}

# shellcheck disable=SC2016  # apt expands the field
make_debian() {
  [ ! -f "$work/debian.done" ] || return 0
  local mirror system=$work/debian
  apt-get update >"$log" 2>&1 || die_with_log "apt-get update failed"
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' \
    'Label: Debian' | sed -n 1p)
  say "installing Debian 12 into $system"
  rm -rf --one-file-system "$system"
  unshare --mount --propagation private debootstrap --variant=minbase bookworm \
    "$system" ${mirror:+"$mirror"} >>"$log" 2>&1 ||
    die_with_log "debootstrap failed"
  rm -f "$system"/var/cache/apt/archives/*.deb
  apt-config dump --no-empty Acquire |
    grep -E '^Acquire::(https?::|Check-|Retries)' \
      >"$system/etc/apt/apt.conf.d/90host" || true
  echo force-unsafe-io >"$system/etc/dpkg/dpkg.cfg.d/no-sync"
  # Packages must not start their services, which would use the host's network.
  printf '#!/bin/sh\nexit 101\n' |
    install /dev/stdin "$system/usr/sbin/policy-rc.d"
  touch "$work/debian.done"
}

# The init script and the images are on a second disk, which each run makes.
make_guest() {
  [ ! -f "$work/guest.img" ] || return 0
  local system=$work/guest
  say "installing the node's system into $system"
  rm -rf --one-file-system "$system"
  cp -a "$work/debian" "$system"
  cp --dereference /etc/resolv.conf /etc/hosts "$system/etc"
  mkdir -p "$system/node" "$system/etc/initramfs-tools/conf.d"
  echo MODULES=list >"$system/etc/initramfs-tools/conf.d/small"
  in_system "$system" sh -ec '
    printf "virtio_pci\nvirtio_blk\next4\n" >/etc/initramfs-tools/modules
    apt-get update
    apt-get install -y --no-install-recommends linux-image-cloud-amd64 \
      containerd runc containernetworking-plugins iptables iproute2 conntrack
    apt-get clean' >"$log" 2>&1 || die_with_log "installing the node failed"
  install "$tools"/{kubelet,kube-proxy} "$system/usr/bin"
  printf '#!/bin/sh\nmount /dev/vdb /node && exec /node/init\n' |
    install /dev/stdin "$system/start"
  mke2fs -qF -t ext4 -d "$system" "$work/guest.new" 4G >"$log" 2>&1 ||
    die_with_log "making the node's disk failed"
  mv "$work/guest.new" "$work/guest.img"
}
