# Fuzz targets: one NAME_fuzz.cc with a LLVMFuzzerTestOneInput each, and inputs
# in corpus/NAME. With clang and PARAMO_FUZZ (preset fuzz) they are libFuzzer
# programs; otherwise they replay their corpus and mutations of it, as CTest
# tests with the label fuzz. docs/hacking.md says how to run longer.
add_custom_target(fuzz)

if(NOT PARAMO_FUZZ)
  add_library(fuzz_replay OBJECT EXCLUDE_FROM_ALL replay_main.cc)
  target_include_directories(fuzz_replay PRIVATE ${PROJECT_SOURCE_DIR})
  target_link_libraries(fuzz_replay PRIVATE paramo::common_base paramo::common_mem)
endif()

function(paramo_fuzz name)
  add_executable(fuzz_${name} EXCLUDE_FROM_ALL ${name}_fuzz.cc)
  target_include_directories(fuzz_${name} PRIVATE ${PROJECT_SOURCE_DIR})
  target_link_libraries(fuzz_${name} PRIVATE paramo::common_base paramo::common_mem ${ARGN})
  add_dependencies(fuzz fuzz_${name})
  if(PARAMO_FUZZ)
    target_link_options(fuzz_${name} PRIVATE -fsanitize=fuzzer)
  else()
    add_dependencies(tests fuzz_${name})
    target_link_libraries(fuzz_${name} PRIVATE fuzz_replay)
    add_test(NAME fuzz.${name} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/replay $<TARGET_FILE:fuzz_${name}>)
    set_tests_properties(fuzz.${name} PROPERTIES LABELS fuzz TIMEOUT 120)
  endif()
endfunction()

paramo_fuzz(arguments paramo::common_config)
paramo_fuzz(cgroup)
paramo_fuzz(cluster_state paramo::common_routing paramo::server_shard paramo::proto)
paramo_fuzz(config paramo::common_config nlohmann_json::nlohmann_json)
paramo_fuzz(data_service paramo::server_service paramo::proto)
paramo_fuzz(debgraph paramo::worker_data paramo::common_hash)
paramo_fuzz(decode paramo::server_shard)
paramo_fuzz(gzip paramo::worker_data)
paramo_fuzz(idx paramo::worker_data)
paramo_fuzz(job_file paramo::worker_step paramo::worker_model)
paramo_fuzz(libsvm paramo::worker_data)
paramo_fuzz(metrics_http paramo::common_metrics)
paramo_fuzz(shm_envelope paramo::common_transport paramo::common_wire)
paramo_fuzz(table_flags paramo::client_cli paramo::proto)
paramo_fuzz(value paramo::common_config nlohmann_json::nlohmann_json)
paramo_fuzz(wire_reply paramo::common_wire paramo::client_core)
paramo_fuzz(wire_request paramo::common_wire)
paramo_fuzz(yaml paramo::common_config)

add_executable(fuzz_make_corpus EXCLUDE_FROM_ALL make_corpus.cc corpus_envelopes.cc
  corpus_messages.cc)
target_include_directories(fuzz_make_corpus PRIVATE ${PROJECT_SOURCE_DIR})
target_link_libraries(fuzz_make_corpus PRIVATE paramo::common_routing paramo::common_wire
  paramo::proto ZLIB::ZLIB)
add_dependencies(fuzz fuzz_make_corpus)
