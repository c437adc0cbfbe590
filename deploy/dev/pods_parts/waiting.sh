# shellcheck shell=bash
# Messages and waits of the scripts that run beside the cluster. Sourced.

timeout=900 # Seconds that any one wait may take.

say() { echo "[$SECONDS s] $*" >&2; }

die() {
  say "$*"
  exit 1
}

quietly() { "$@" &>/dev/null; }

wait_until() {
  local deadline=$((SECONDS + timeout))
  until "$@"; do
    ((SECONDS < deadline)) || die "timed out waiting for: $*"
    sleep 3
  done
}
