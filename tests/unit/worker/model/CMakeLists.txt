paramo_test(worker_model
  SOURCES deepfm_test.cc evaluation_test.cc initial_weights_test.cc local_steps_test.cc
          mlp_test.cc model_averaging_test.cc reference_rule_test.cc sparse_model_test.cc
  DEPS paramo::worker_model paramo::common_update paramo::server_shard
       paramo::common_routing paramo::proto
  LABELS unit)
