paramo_library(worker/model
  SOURCES auc.cc classifier.cc dense_layers.cc feature_model.cc
          initial_weights.cc link.cc local_steps.cc mlp.cc
          reference_rule.cc rule_schema.cc
          device/device_feature_model.cc device/device_link.cc device/device_mlp.cc
  DEPS paramo::common_base paramo::worker_compute paramo::worker_data
       absl::strings absl::span)
