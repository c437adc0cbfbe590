# Paramo: a parameter server run as a service.
# One target per directory; see docs/layers.txt for who may include whom.
cmake_minimum_required(VERSION 4.4)
file(STRINGS common/base/build.h version REGEX "kBuild")
string(REGEX MATCH "[0-9]+\\.[0-9]+\\.[0-9]+" version "${version}")
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS common/base/build.h)
project(paramo VERSION ${version} LANGUAGES NONE)

list(APPEND CMAKE_MODULE_PATH ${PROJECT_SOURCE_DIR}/deploy/packaging/cmake)
include(paramo_preflight)     # checks the compiler; under pip, lists the missing packages
include(paramo_toolchain)     # language level, warnings, bit-identity flags, ccache
include(paramo_dependencies)  # every third-party package, found in one place
include(paramo_targets)       # paramo_library, paramo_binary
include(paramo_tests)         # paramo_test, paramo_add_test
include(paramo_quick_start)   # paramo_start_quickly
include(paramo_cuda)          # PARAMO_CUDA, paramo_cuda_module
include(paramo_parquet)       # PARAMO_PARQUET, Apache Arrow

add_subdirectory(proto)
add_subdirectory(common)
add_subdirectory(server)
add_subdirectory(client)
add_subdirectory(worker)
if(PARAMO_BUILD_TESTS)
  enable_testing()
  add_subdirectory(tests)
elseif(PROJECT_IS_TOP_LEVEL)
  add_subdirectory(tests/bench)  # `paramo bench`
endif()
if(PROJECT_IS_TOP_LEVEL)
  include(paramo_install)
  include(paramo_package)
  include(paramo_portable)
endif()
