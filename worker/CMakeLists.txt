# One target per directory, and the binary made of them.
file(GLOB parts RELATIVE ${CMAKE_CURRENT_SOURCE_DIR} CONFIGURE_DEPENDS */CMakeLists.txt)
foreach(part ${parts})
  get_filename_component(dir ${part} DIRECTORY)
  add_subdirectory(${dir})
  list(APPEND worker_libraries paramo::worker_${dir})
endforeach()

paramo_binary(paramo-worker
  SOURCES worker_main.cc worker.cc output_paths.cc predict_run.cc reference_run.cc
          federated_run.cc gossip_run.cc parallel_run.cc preflight.cc setting_warnings.cc
          cluster_result.cc print_scores.cc job_start.cc day_run.cc day_comparison.cc
  DEPS paramo::common_tls ${worker_libraries} paramo::client_core paramo::common_config
       paramo::common_tensor_file paramo::common_text paramo::common_clock paramo::common_base absl::cleanup
       paramo::client_model paramo::client_loading paramo_openblas_start)
_paramo_unity(paramo-worker)
paramo_start_quickly(paramo-worker SHARED_ABSEIL)
