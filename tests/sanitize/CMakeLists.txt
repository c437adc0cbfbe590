# For deploy/dev/sanitize.
if(NOT PARAMO_SANITIZE STREQUAL thread)
  return()
endif()

add_executable(paramo-seeded-races EXCLUDE_FROM_ALL seeded_races.cc)
target_link_libraries(paramo-seeded-races PRIVATE paramo::common_base RocksDB::rocksdb-shared)

add_library(paramo_tsan_hooks OBJECT tsan_hooks.cc tsan_rocksdb.cc)
target_include_directories(paramo_tsan_hooks PRIVATE ${PROJECT_SOURCE_DIR})
foreach(program coordinator seeded-races serve server worker)
  target_sources(paramo-${program} PRIVATE $<TARGET_OBJECTS:paramo_tsan_hooks>)
endforeach()
target_sources(paramo_test_main INTERFACE $<TARGET_OBJECTS:paramo_tsan_hooks>)
target_sources(paramo-coordinator PRIVATE tsan_callbacks.cc)
target_sources(paramo-worker PRIVATE tsan_signals.cc)
