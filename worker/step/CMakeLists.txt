paramo_library(worker/step
  SOURCES client_status.cc cluster_tables.cc dense_work.cc early_stopping.cc evaluate.cc
          job_identity.cc job_tables.cc membership.cc push_compression.cc
          released_survey.cc residual_store.cc
          saved_tables.cc schema_table.cc sparse_work.cc step_meter.cc survey_table.cc trace.cc
          trainer.cc trainer_finish.cc weights_file.cc workload.cc
          cluster_model.cc continuation.cc staged_weights.cc table_rows.cc
  DEPS paramo::client_include paramo::common_base paramo::common_clock
       paramo::worker_compute paramo::worker_data paramo::worker_job
       paramo::worker_model
  PRIVATE_DEPS paramo::common_tensor_file paramo::client_collective
               paramo::client_records paramo::common_hash paramo::common_blob)
