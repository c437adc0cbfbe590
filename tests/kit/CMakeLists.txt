# Starts, observes and stops programs. wait.h and fault_hold.h need no library.
paramo_library(tests/kit COLD
  SOURCES daemon.cc files.cc program.cc
  DEPS paramo::client_cli paramo::common_base)
target_compile_definitions(paramo_tests_kit PRIVATE
  PARAMO_BINARY_DIR="${PROJECT_BINARY_DIR}/bin")
