# Every third-party package, found in one place. All come from the
# distribution; deploy/packages.txt says why each is there.

set(THREADS_PREFER_PTHREAD_FLAG ON)
find_package(Threads REQUIRED)
find_package(absl REQUIRED)
# gRPC finds protobuf in the way that suits their versions.
find_package(gRPC CONFIG REQUIRED)
include(paramo_grpc_version)
if(NOT TARGET protobuf::libprotobuf)
  find_package(Protobuf REQUIRED)
endif()
include(paramo_protobuf)
find_package(RocksDB REQUIRED)
find_package(yaml-cpp REQUIRED)
find_package(nlohmann_json REQUIRED)
find_package(CLI11 REQUIRED)
find_package(ZLIB REQUIRED)
find_package(CURL 7.87 REQUIRED)
find_package(OpenSSL REQUIRED)
find_package(pugixml REQUIRED)
find_package(PkgConfig REQUIRED)
pkg_check_modules(HWY REQUIRED IMPORTED_TARGET libhwy)
pkg_check_modules(ISAL REQUIRED IMPORTED_TARGET libisal)
pkg_check_modules(XXHASH REQUIRED IMPORTED_TARGET libxxhash)
pkg_check_modules(LIBARCHIVE REQUIRED IMPORTED_TARGET libarchive)
pkg_check_modules(LIBZSTD REQUIRED IMPORTED_TARGET libzstd)
pkg_check_modules(UTF8PROC REQUIRED IMPORTED_TARGET libutf8proc)
pkg_check_modules(LIBZIP REQUIRED IMPORTED_TARGET libzip)
pkg_check_modules(NGHTTP2 REQUIRED IMPORTED_TARGET libnghttp2)
pkg_check_modules(OPENBLAS REQUIRED IMPORTED_TARGET openblas)
if(PARAMO_BUILD_TESTS)
  find_package(GTest REQUIRED)
  find_package(benchmark REQUIRED)
endif()

# For client/python, which is left out without them. scikit-build-core brings a
# Python and a pybind11 of its own; otherwise it is the distribution's Python,
# which has the distribution's NumPy: the first python3 on PATH may be another.
if(NOT SKBUILD AND NOT DEFINED Python_EXECUTABLE AND EXISTS /usr/bin/python3)
  set(Python_EXECUTABLE /usr/bin/python3)
endif()
find_package(Python COMPONENTS Interpreter Development.Module QUIET)
if(Python_FOUND)  # pybind11 would otherwise use modules that CMake has removed
  find_package(pybind11 CONFIG QUIET)
endif()
set(PARAMO_PYTHON OFF)
if(Python_FOUND AND pybind11_FOUND)
  execute_process(COMMAND ${Python_EXECUTABLE} -c "import numpy"
    RESULT_VARIABLE numpy_missing OUTPUT_QUIET ERROR_QUIET)
  if(SKBUILD OR NOT numpy_missing)
    set(PARAMO_PYTHON ON)
  endif()
endif()

find_program(PARAMO_PROTOC protoc REQUIRED)
find_program(PARAMO_GRPC_PLUGIN grpc_cpp_plugin REQUIRED)
