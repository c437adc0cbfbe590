# Starts, observes and stops programs. wait.h and fault_hold.h need no library.
paramo_library(tests/kit COLD
  SOURCES daemon.cc files.cc program.cc
  DEPS paramo::client_cli paramo::common_base
  PRIVATE_DEPS paramo_test_paths)

# For tests that keep their files in memory. A sanitizer must be loaded first.
if(NOT PARAMO_SANITIZE)
  add_library(sparse_files MODULE sparse_files_preload.cc)
  target_link_options(sparse_files PRIVATE -Wl,--as-needed)
  set_target_properties(sparse_files PROPERTIES
    LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/tests)
endif()
