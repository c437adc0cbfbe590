paramo_library(worker/step
  SOURCES
    client_status.cc cluster_tables.cc dense_tensors.cc dense_work.cc early_stopping.cc
    evaluate.cc job_identity.cc job_tables.cc membership.cc push_compression.cc
    idle_gpu_warning.cc push_queue.cc
    peer_wait_log.cc sparse_work.cc step_rows.cc step_meter.cc trace.cc trainer.cc trainer_finish.cc
    training_progress.cc read_ahead.cc recent_keys.cc step_pull.cc two_rates.cc whole_step.cc workload.cc
    stored/cluster_model.cc stored/continuation.cc stored/released_job.cc
    stored/residual_store.cc stored/saved_tables.cc stored/schema_table.cc
    stored/staged_weights.cc stored/start_loss.cc stored/survey_table.cc stored/table_rows.cc
    stored/weights_file.cc stored/job_claim.cc stored/use_tags.cc
    stored/stored_summary.cc stored/row_layout.cc stored/shared_tasks.cc stored/worker_manifest.cc
    stored/run_record.cc stored/start_bias.cc
    uses/count_uses.cc uses/released_uses.cc uses/share_uses.cc uses/step_uses.cc
    uses/tag_writer.cc uses/undo_tags.cc uses/use_lists.cc
  ALONE stored/staged_weights.cc
  DEPS paramo::client_include paramo::common_base paramo::common_clock
       paramo::worker_compute paramo::worker_data paramo::worker_job
       paramo::worker_model
  PRIVATE_DEPS paramo::common_tensor_file paramo::client_collective
               paramo::client_model paramo::client_records
               paramo::common_hash paramo::common_text paramo::common_blob
               paramo::common_versions)
