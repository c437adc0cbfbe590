paramo_test(worker_step
  SOURCES job_file_test.cc reference_table_test.cc
          reference_test.cc slowdown_test.cc sparse_reference_test.cc
          recent_keys_test.cc step_meter_test.cc tag_rule_test.cc
          trainer_end_test.cc trainer_test.cc training_progress_test.cc
          idle_gpu_warning_test.cc trainer_prefetch_test.cc workload_test.cc
  ALONE reference_test.cc
  DEPS paramo::worker_reference
  LABELS unit)
