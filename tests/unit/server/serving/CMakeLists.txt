paramo_test(server_serving
  SOURCES layer_test.cc switch_test.cc
  DEPS paramo::server_serving paramo::client_serving paramo::client_records paramo::proto
  LABELS unit)
if(PARAMO_SANITIZE STREQUAL thread)
  target_sources(server_serving_test PRIVATE ${PROJECT_SOURCE_DIR}/tests/sanitize/tsan_hooks.cc)
endif()
