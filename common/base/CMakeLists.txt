paramo_library(common/base
  SOURCES cpu.cc crash.cc daemon.cc fault_point.cc log.cc parent_watch.cc random.cc status.cc
          private_directory.cc progress_line.cc release.cc reserved_space.cc resources.cc signature.cc together.cc
  DEPS absl::status absl::statusor absl::strings absl::str_format absl::span absl::time absl::flat_hash_map)

# These two run on processors that cannot run the rest; see cpu_features.h.
# paramo_binary links the guard, and the Python package contains the probe.
add_library(paramo_cpu_guard OBJECT cpu_guard.cc)
# It runs before a sanitizer's runtime is certain to have started.
target_compile_options(paramo_cpu_guard PRIVATE -fno-sanitize=all)
add_library(paramo_cpu MODULE EXCLUDE_FROM_ALL cpu_probe.cc)
set_target_properties(paramo_cpu PROPERTIES
  LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/python/paramo)
foreach(target paramo_cpu_guard paramo_cpu)
  target_include_directories(${target} PRIVATE ${PROJECT_SOURCE_DIR})
  target_compile_options(${target} PRIVATE ${PARAMO_ANY_PROCESSOR})
endforeach()
