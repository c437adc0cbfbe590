# shellcheck shell=bash
# shellcheck disable=SC2154  # deploy/dev/arm sets the directories
# Debian's arm64 packages in a directory, and scripts that run Arm programs with
# them. The host needs neither a second dpkg architecture nor binfmt_misc.

# Uses the host's sources with a private state.
arm_apt() {
  apt-get -o APT::Architecture=arm64 -o APT::Architectures=arm64 \
    -o Dir::State="$work/apt" -o Dir::State::status="$work/apt/status" \
    -o Dir::Cache="$work/apt" -o APT::Sandbox::User="$(id -un)" "$@" \
    >"$log" 2>&1 || die_with_log "apt-get $1 failed for arm64"
}

# gRPC's CMake files insist that its plugins exist.
arm_packages() {
  wanted_packages | grep -oE '^(lib|nlohmann|pybind11)[^ ]+'
  printf '%s\n' libpython3-dev protobuf-compiler-grpc python3-numpy
}

# Points absolute links and paths into the system, and adds the links that
# update-alternatives would make.
link_system() {
  local link folder
  find "$system" -type l -lname '/*' | while read -r link; do
    ln -sfn "$system$(readlink "$link")" "$link"
  done
  find "$system/usr" -name '*.cmake' -exec \
    sed -i -E "s#([\";])/usr/(lib|include)#\\1$system/usr/\\2#g" {} +
  for folder in "$system"/usr/{include,lib}/aarch64-linux-gnu; do
    cp -rsf "$folder"/openblas-pthread/* "$folder"
  done
}

make_system() {
  local packages package
  mapfile -t packages < <(arm_packages)
  [ "${packages[*]}" != "$(cat "$system/packages" 2>/dev/null)" ] || return 0
  say "unpacking Debian's arm64 libraries into $system"
  rm -rf "$system" "$work/apt"
  mkdir -p "$work"/apt/{lists,archives}/partial
  : >"$work/apt/status"
  arm_apt update
  arm_apt install -y --download-only --no-install-recommends "${packages[@]}"
  for package in "$work"/apt/archives/*.deb; do
    dpkg -x "$package" "$system"
  done
  rm -rf "$work/apt"
  link_system
  echo "${packages[*]}" >"$system/packages"
}

# write_script FILE COMMAND...  makes FILE run COMMAND with FILE's arguments.
write_script() {
  local file=$1
  shift
  printf '#!/bin/bash\nexec %s "$@"\n' "${*@Q}" | install -D /dev/stdin "$file"
}

# The processor is that of Graviton 2. The build of libparamo.so calls ldd.
make_tools() {
  local compiler libraries=$system/usr/lib/aarch64-linux-gnu
  local search=$system/lib/aarch64-linux-gnu:$libraries
  emulate=$work/tools/emulate
  write_script "$emulate" qemu-aarch64 -cpu neoverse-n1 -L "$system"
  # CMake also passes the host's Python to its emulator.
  # shellcheck disable=SC2016
  write_script "$work/tools/run" sh -c \
    '[ "$1" = /usr/bin/python3 ] || set -- "$0" "$@"; exec "$@"' "$emulate"
  write_script "$work/tools/ldd" "$emulate" "$system/lib/ld-linux-aarch64.so.1" \
    --library-path "$search" --list

  # conda-forge's compiler does not know Debian's folders, and its programs need
  # its own C++ library.
  compiler=$(command -v aarch64-conda-linux-gnu-g++) ||
    die "the cross compiler needs micromamba, mamba or conda"
  cross_compiler=$work/tools/${compiler##*/}
  write_script "$cross_compiler" "$compiler" --sysroot="$system" -B "$libraries" \
    -idirafter "$system/usr/include/aarch64-linux-gnu" -Wl,-rpath-link,"$search"
  cp --remove-destination "$("$compiler" -print-file-name=libstdc++.so.6)" \
    "$libraries"
}
