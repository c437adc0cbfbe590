paramo_library(worker/step
  SOURCES client_status.cc dense_work.cc evaluate.cc job_file.cc
          job_optimizer.cc membership.cc reference.cc reference_rounds.cc
          reference_table.cc schedule_factor.cc sparse_reference.cc
          sparse_work.cc step_meter.cc trainer.cc trainer_finish.cc
          job_strategy.cc trace.cc weights_file.cc workload.cc
          cluster_tables.cc job_data.cc job_identity.cc saved_tables.cc
          job_compress.cc job_federated.cc job_gossip.cc job_parallel.cc
          pipeline_plan.cc
          push_compression.cc residual_store.cc
  DEPS paramo::client_include paramo::common_base paramo::common_clock
       paramo::worker_compute paramo::worker_data paramo::worker_model
  PRIVATE_DEPS paramo::common_tensor_file paramo::client_collective paramo::common_hash
               paramo::common_config paramo::common_federated)
