# Enables C++, and refuses an old compiler. The test is of the standard library,
# because Clang also uses that of GCC.
enable_language(CXX)
if(NOT PARAMO_OLDEST_GCC)
  set(PARAMO_OLDEST_GCC 16)
endif()
try_compile(is_recent SOURCE_FROM_CONTENT recent.cc
  "#include <cstddef>\nstatic_assert(_GLIBCXX_RELEASE >= ${PARAMO_OLDEST_GCC}, \"\");\nint main() {}\n"
  NO_CACHE)
if(NOT is_recent)
  # CMake does not wrap an indented line.
  message(FATAL_ERROR " Paramo needs GCC ${PARAMO_OLDEST_GCC} or later with its libstdc++, not "
    "${CMAKE_CXX_COMPILER} (${CMAKE_CXX_COMPILER_VERSION}). Run deploy/toolchain or set CXX, "
    "and then delete ${PROJECT_BINARY_DIR}; see docs/start/install.md.")
endif()

# Names all missing build dependencies at once. find_package stops at the first,
# and pip, unlike the deploy/ commands, cannot install them.
set(PARAMO_PREFLIGHT "${SKBUILD}" CACHE BOOL "List missing packages before configuring")
if(NOT PARAMO_PREFLIGHT)
  return()
endif()

set(missing_packages)
# Each function takes a package of deploy/packages.txt and a file that it installs.
function(_paramo_need_program package)
  find_program(found NAMES ${ARGN} NO_CACHE)
  if(NOT found)
    set(missing_packages ${missing_packages} ${package} PARENT_SCOPE)
  endif()
endfunction()
function(_paramo_need_file package)
  find_file(found NAMES ${ARGN} NO_CACHE PATH_SUFFIXES ${CMAKE_SYSTEM_PROCESSOR}-linux-gnu)
  if(NOT found)
    set(missing_packages ${missing_packages} ${package} PARENT_SCOPE)
  endif()
endfunction()

_paramo_need_program(pkg-config pkg-config pkgconf)
_paramo_need_program(protobuf-compiler protoc)
_paramo_need_program(protobuf-compiler-grpc grpc_cpp_plugin)

_paramo_need_file(libabsl-dev absl/status/status.h)
_paramo_need_file(libarchive-dev archive.h)
_paramo_need_file(libcli11-dev CLI/CLI.hpp)
_paramo_need_file(libcpp-httplib-dev httplib.h)
_paramo_need_file(libcurl4-openssl-dev curl/curl.h)
_paramo_need_file(libdlpack-dev dlpack/dlpack.h)
_paramo_need_file(libgrpc++-dev grpcpp/grpcpp.h)
_paramo_need_file(libhwy-dev hwy/highway.h)
_paramo_need_file(libisal-dev isa-l/crc.h)
_paramo_need_file(libnghttp2-dev nghttp2/nghttp2.h)
_paramo_need_file(libopenblas-dev openblas_config.h openblas/openblas_config.h)
_paramo_need_file(libprotobuf-dev google/protobuf/message.h)
_paramo_need_file(libpugixml-dev pugixml.hpp)
_paramo_need_file(librocksdb-dev rocksdb/db.h)
_paramo_need_file(libssl-dev openssl/ssl.h)
_paramo_need_file(libutf8proc-dev utf8proc.h)
_paramo_need_file(libxxhash-dev xxhash.h)
_paramo_need_file(libyaml-cpp-dev yaml-cpp/yaml.h)
_paramo_need_file(libzip-dev zip.h)
_paramo_need_file(libzstd-dev zstd.h)
_paramo_need_file(nlohmann-json3-dev nlohmann/json.hpp)
_paramo_need_file(zlib1g-dev zlib.h)
if(NOT PARAMO_CHART_JS)
  _paramo_need_file(libjs-chart.js chart.min.js chart.umd.js PATHS /usr/share/javascript/chart.js)
endif()
if(Python_INCLUDE_DIR)  # set by scikit-build-core
  _paramo_need_file(python3-dev Python.h HINTS ${Python_INCLUDE_DIR})
endif()

if(missing_packages)
  list(JOIN missing_packages " " names)
  message(FATAL_ERROR "Compiling Paramo needs more packages. On Debian or Ubuntu, run:\n"
    "  sudo apt-get install ${names}\n"
    "A wheel needs none of them (docs/start/install.md). If they are installed in another place, "
    "set CMAKE_PREFIX_PATH, or skip this check with CMAKE_ARGS=-DPARAMO_PREFLIGHT=OFF.")
endif()
