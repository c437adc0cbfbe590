# shellcheck shell=bash
# Builds of a commit outside the checkout, for deploy/wheel and the slow checks.
# Their paths are fixed, so a second run compiles only what changed.
# Sourced, not run.
# shellcheck source=deploy/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

# use_directory NAME  sets work and log, and waits for other users of them.
use_directory() {
  work=$cache/$1
  log=$work/log
  mkdir -p "$work"
  exec 6>"$work/lock"
  flock -n 6 || {
    say "waiting for another command that uses $work"
    flock 6
  }
}

# copy_commit COMMIT DIRECTORY  writes only the files that differ, so that the
# others keep their modification times.
copy_commit() {
  local commit
  commit=$(git -C "$root" rev-parse --verify --quiet --short "$1^{commit}") ||
    die "commit $1 is not in this checkout; a full git clone is needed"
  say "using commit $commit"
  mkdir -p "$2"
  GIT_INDEX_FILE=$2.index git -C "$root" --work-tree="$2" \
    read-tree -u --reset "$commit"
}

# build_copy PRESET "CMAKE OPTIONS" TARGET...  builds $work/source in
# $work/PRESET. -Og compiles much faster than a release build.
build_copy() {
  local preset=$1 build=$work/$1 options
  read -ra options <<<"$2"
  shift 2
  cmake -S "$work/source" -B "$build" --preset "$preset" -DPARAMO_CUDA=OFF \
    -DPARAMO_PARQUET=OFF "${options[@]}" >"$log" 2>&1 ||
    die_with_log "configuring $build failed"
  compile "$@"
}

# prepare_programs TARGET...  builds them in build/release and sets programs to
# their directory. If PARAMO_BIN is set, its programs are used as they are.
prepare_programs() {
  programs=${PARAMO_BIN:-$build/bin}
  if [ -n "${PARAMO_BIN:-}" ]; then
    step packages install_packages
  else
    prepare "$@"
  fi
}

# Prints the oldest release of PyTorch that pyproject.toml allows.
oldest_torch_version() {
  sed -n 's/^torch = \["torch>=\(.*\)"\]$/\1/p' "$root/pyproject.toml"
}
