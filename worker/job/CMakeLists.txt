paramo_library(worker/job COLD
  SOURCES job_columns.cc job_compress.cc job_data.cc job_federated.cc job_file.cc
          job_gossip.cc job_optimizer.cc job_parallel.cc job_prefetch.cc job_release.cc
          job_strategy.cc pipeline_plan.cc loss_warning.cc schedule_factor.cc step_scale.cc
  DEPS paramo::client_include paramo::common_base paramo::common_config
       paramo::worker_data paramo::worker_model
  PRIVATE_DEPS paramo::client_collective paramo::common_federated paramo::common_versions)
