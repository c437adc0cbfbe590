# paramo_library(common/base SOURCES a.cc DEPS paramo::x PRIVATE_DEPS y [COLD])
#   The library of one directory: target paramo_common_base, alias
#   paramo::common_base. A directory without sources becomes an interface.
#   COLD: it runs seldom, so it is compiled with PARAMO_QUICK_OPTIONS.
# paramo_binary(paramo-server SOURCES server_main.cc DEPS ...)
# A library also takes ALONE a.cc; see paramo_unity.cmake.
include(paramo_unity)

# Headers that nearly every file parses; compiled once for the whole tree. GCC
# instantiates their templates again in every file, so headers that only some
# files need, such as gRPC's, would cost more than they save.
set(PARAMO_PCH_HEADERS
    <algorithm> <array> <atomic> <cstdint> <cstring> <functional> <memory>
    <mutex> <optional> <string> <string_view> <thread> <unordered_map>
    <utility> <vector>
    <absl/container/flat_hash_map.h> <absl/status/statusor.h>
    <absl/strings/str_cat.h> <absl/strings/str_format.h> <absl/time/time.h>
    <absl/types/span.h>)

# In a release, a quarter less time to compile. Not for the data path, nor what it
# leans on: the linker keeps one copy of an inline function, and it might be this.
set(PARAMO_QUICK_OPTIONS $<$<CONFIG:Release>:-O1>)
# Another fifth less. Unlike -O0, it still inlines the containers' accessors.
set(PARAMO_TEST_OPTIONS $<$<CONFIG:Release>:-Og>)

# LLD links each of the hundred test programs in 0.2 s, and GNU ld in 1.4 s.
find_program(PARAMO_LLD ld.lld)
if(PARAMO_LLD)
  set(PARAMO_TEST_LINKER $<$<CONFIG:Release>:LLD>)
endif()

function(_paramo_pch target owner)
  if(PARAMO_PCH AND NOT PARAMO_SANITIZE)
    target_precompile_headers(${target} REUSE_FROM ${owner})
    # The header was compiled as a library is (-fPIC); an executable's -fPIE
    # would make the compiler ignore it.
    target_compile_options(${target} PRIVATE -fPIC)
  endif()
endfunction()

# Compiled with the options of those that use it.
function(_paramo_make_pch_owner name)
  if(PARAMO_PCH AND NOT PARAMO_SANITIZE AND NOT TARGET ${name})
    # Written when it differs: a newer file would be compiled, and all after it.
    file(CONFIGURE OUTPUT ${PROJECT_BINARY_DIR}/${name}.cc
      CONTENT "// Owns the precompiled header.\n")
    add_library(${name} OBJECT ${PROJECT_BINARY_DIR}/${name}.cc)
    target_link_libraries(${name} PRIVATE Threads::Threads)
    if(NOT name STREQUAL paramo_pch)
      target_compile_options(${name} PRIVATE ${PARAMO_QUICK_OPTIONS})
      # Most control-plane code and tests include generated messages.
      list(APPEND ARGN <deque> <filesystem> <fstream> <future> <map> <random>
        <set> <google/protobuf/extension_set.h> <google/protobuf/map_entry.h>
        ${PARAMO_PROTOBUF_MAP_HEADER} <google/protobuf/message.h>)
    endif()
    if(name STREQUAL paramo_test_pch)
      target_link_libraries(${name} PRIVATE GTest::gtest)  # its definitions
      target_compile_options(${name} PRIVATE ${PARAMO_TEST_OPTIONS})
      set_target_properties(${name} PROPERTIES EXCLUDE_FROM_ALL ON)
    endif()
    target_precompile_headers(${name} PRIVATE ${PARAMO_PCH_HEADERS} ${ARGN})
  endif()
endfunction()

# Compiles any other target as a library of the data path is compiled.
function(paramo_compile_fully target)
  _paramo_make_pch_owner(paramo_pch)
  _paramo_pch(${target} paramo_pch)
endfunction()

# Compiles any other target as a COLD library is compiled.
function(paramo_compile_quickly target)
  target_compile_options(${target} PRIVATE ${PARAMO_QUICK_OPTIONS})
  _paramo_make_pch_owner(paramo_cold_pch)
  _paramo_pch(${target} paramo_cold_pch)
endfunction()

function(paramo_library dir)
  cmake_parse_arguments(ARG "COLD" "" "SOURCES;DEPS;PRIVATE_DEPS;ALONE" ${ARGN})
  string(REPLACE "/" "_" name ${dir})
  if(ARG_SOURCES)
    add_library(paramo_${name} STATIC ${ARG_SOURCES})
    target_include_directories(paramo_${name} PUBLIC ${PROJECT_SOURCE_DIR})
    target_link_libraries(paramo_${name}
      PUBLIC ${ARG_DEPS} Threads::Threads PRIVATE ${ARG_PRIVATE_DEPS})
    _paramo_unity(paramo_${name} ${ARG_ALONE})
    set(pch paramo_pch)
    if(ARG_COLD)
      set(pch paramo_cold_pch)
      target_compile_options(paramo_${name} PRIVATE ${PARAMO_QUICK_OPTIONS})
    endif()
    _paramo_make_pch_owner(${pch})
    _paramo_pch(paramo_${name} ${pch})
    if(dir MATCHES "^tests/")  # built for whoever links it
      set_target_properties(paramo_${name} PROPERTIES EXCLUDE_FROM_ALL ON)
    endif()
  else()
    add_library(paramo_${name} INTERFACE)
    target_include_directories(paramo_${name} INTERFACE ${PROJECT_SOURCE_DIR})
    target_link_libraries(paramo_${name} INTERFACE ${ARG_DEPS})
  endif()
  add_library(paramo::${name} ALIAS paramo_${name})
endfunction()

function(paramo_binary name)
  cmake_parse_arguments(ARG "" "" "SOURCES;DEPS" ${ARGN})
  add_executable(${name} ${ARG_SOURCES})
  target_link_libraries(${name} PRIVATE ${ARG_DEPS} paramo_cpu_guard)
  paramo_compile_fully(${name})
endfunction()

# Moves a program that no test runs from `all` to the target `benchmarks`.
function(paramo_manual_benchmark name)
  if(NOT TARGET benchmarks)
    add_custom_target(benchmarks)
  endif()
  set_target_properties(${name} PROPERTIES EXCLUDE_FROM_ALL ON)
  add_dependencies(benchmarks ${name})
endfunction()
