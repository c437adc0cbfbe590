# Adapts the build to the version of protobuf and its Abseil. Recent headers of
# both fail under the -march of paramo_toolchain.cmake, so they get wrappers.
if(Protobuf_VERSION VERSION_LESS 3.22)
  set(PARAMO_PROTOBUF_MAP_HEADER <google/protobuf/map_field_inl.h>)
  return()
endif()
set(PARAMO_PROTOBUF_MAP_HEADER <google/protobuf/map_field.h>)

# A precompiled header is used only if every file has the same definitions.
get_property(definitions TARGET protobuf::libprotobuf PROPERTY INTERFACE_COMPILE_DEFINITIONS)
add_compile_definitions(${definitions})

set(wrappers ${PROJECT_BINARY_DIR}/gen/wrappers)
include_directories(BEFORE ${wrappers})

# Abseil 20260526 includes <bmi2intrin.h> directly, which the compilers refuse.
file(CONFIGURE OUTPUT ${wrappers}/absl/container/internal/raw_hash_set.h CONTENT [[
#pragma GCC system_header
#ifdef __BMI2__
#include <x86gprintrin.h>
#endif
#include_next <absl/container/internal/raw_hash_set.h>
]])

# Protobuf's headers hash a map's integer keys with CRC32 if the compiler may use
# that instruction. If the library was built without it, the library's parser
# puts the keys into other buckets, and Paramo's lookups silently miss them.
get_target_property(library protobuf::libprotobuf LOCATION)
execute_process(COMMAND ${CMAKE_OBJDUMP} -d --no-show-raw-insn ${library} COMMAND grep -c "\tcrc32"
  OUTPUT_VARIABLE crc_instructions RESULTS_VARIABLE results)
if(NOT results MATCHES "^0;[01]$")
  message(FATAL_ERROR "Cannot disassemble ${library}; install binutils")
elseif(crc_instructions GREATER 0)
  file(REMOVE ${wrappers}/google/protobuf/port.h)
else()
  file(CONFIGURE OUTPUT ${wrappers}/google/protobuf/port.h CONTENT [[
#pragma GCC system_header
#pragma push_macro("__SSE4_2__")
#pragma push_macro("__ARM_FEATURE_CRC32")
#undef __SSE4_2__
#undef __ARM_FEATURE_CRC32
#include_next <google/protobuf/port.h>
#pragma pop_macro("__ARM_FEATURE_CRC32")
#pragma pop_macro("__SSE4_2__")
]])
endif()
