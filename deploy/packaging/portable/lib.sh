# shellcheck shell=bash
# Shared by deploy/wheel and deploy/dev/check_wheel. Sourced, not run.
# shellcheck source=deploy/dev/side_build.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../dev/side_build.sh"

python_versions=(3.10 3.11 3.12 3.13 3.14 3.15)
# The newest of them for which the pinned pyarrow and PyTorch have wheels.
pinned_python=3.14

machine=$(uname -m)
case $machine in
  x86_64) conda_platform=linux-64 ;;
  aarch64) conda_platform=linux-aarch64 ;;
  *) die "Paramo needs x86-64 or 64-bit Arm, not $machine" ;;
esac

# conda_packages FILE  prints the packages of conda.txt for this machine.
conda_packages() {
  sed -n "s/PLATFORM/$conda_platform/; /^[a-z]/p" "$1"
}

# conda_environment DIRECTORY PACKAGE...  creates or updates it. An update keeps
# the files of unchanged packages, so it does not cause a full build.
conda_environment() {
  local prefix=$1 client verb=create
  shift
  [ "$*" != "$(cat "$prefix/installed" 2>/dev/null)" ] || return 0
  client=$(find_conda_client) ||
    die "this command needs micromamba or conda; run: $(micromamba_command)"
  [ ! -d "$prefix/conda-meta" ] || verb=install
  say "installing $prefix"
  CONDA_OVERRIDE_GLIBC=2.28 "$client" "$verb" -y -p "$prefix" \
    --override-channels -c conda-forge "$@" >"$log" 2>&1 ||
    die_with_log "installing $prefix failed"
  echo "$*" >"$prefix/installed"
}

# python_environment DIRECTORY VERSION  never chooses a free-threaded build.
python_environment() {
  conda_environment "$1" "python=$2" "python_abi=$2=*_cp${2/./}" pip
}

# quietly COMMAND...  shows its output only if it fails.
quietly() { "$@" >"$log" 2>&1 || die_with_log "this failed: $*"; }
