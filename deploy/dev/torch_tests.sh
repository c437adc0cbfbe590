# shellcheck shell=bash
# Runs tests on another release of PyTorch, for oldest_torch and newest_torch.
# Sourced, not run.
# shellcheck source=deploy/dev/side_build.sh
. "$(dirname "${BASH_SOURCE[0]}")/side_build.sh"

# read_arguments [RELEASE] [FILE...] [OPTION...]  sets version, files and
# options. The first two stay empty if they are not given.
read_arguments() {
  version=
  files=()
  if [[ ${1:-} =~ ^[0-9]+\.[0-9]+$ ]]; then
    version=$1
    shift
  fi
  while [[ ${1:-} == [!-]*.py ]]; do
    [ -f "$1" ] || die "there is no test file $1"
    files+=("$(realpath "$1")")
    shift
  done
  options=("$@")
}

prepare_torch_programs() {
  prepare_programs paramo paramo-coordinator paramo-serve paramo-server \
    paramo-worker paramo_python
}

# run_torch_tests PYTHON DIRECTORY  tests the package paramo in that directory.
# Each file needs its own process and cluster.
run_torch_tests() {
  local python=("$1" -S support/preloaded.py) file failed=()
  cd "$root/tests/python"
  add_tools_to_path
  export PARAMO_BIN=$programs PARAMO_SOURCE=$root PYTHONPATH=$2:$PWD
  export OMP_NUM_THREADS=1 PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 PRELOADED_FOR=$$
  # The tests would be skipped after a failed import.
  "${python[@]}" -c 'import paramo.torch'
  for file in "${files[@]#"$PWD/"}"; do
    say "$file"
    # pytest returns 5 if the options select no test of a file.
    "${python[@]}" -m pytest -q -rfEs -p no:cacheprovider "$file" \
      "${options[@]}" || [ $? = 5 ] || failed+=("$file")
  done
  [ ${#failed[@]} = 0 ] || die "failed on PyTorch $version: ${failed[*]}"
}
