# The sources that scoring needs. Serving processes link only these, because
# loading OpenBLAS starts threads that take memory and receive signals.
paramo_library(worker/model/core
  SOURCES dense_layers.cc feature_model.cc interactions.cc model_schema.cc
          schema_rows.cc scorer.cc unseen_values.cc
  DEPS paramo::common_base paramo::worker_data absl::strings absl::span
  PRIVATE_DEPS nlohmann_json::nlohmann_json PkgConfig::HWY)

paramo_library(worker/model
  SOURCES classifier.cc feature_model_blas.cc
          initial_weights.cc link.cc local_steps.cc metrics.cc mlp.cc
          penalty.cc reference_rule.cc
          device/device_feature_model.cc device/device_link.cc device/device_mlp.cc
  DEPS paramo::common_base paramo::common_rules paramo::worker_compute paramo::worker_data
       paramo::worker_model_core absl::strings absl::span
  PRIVATE_DEPS nlohmann_json::nlohmann_json PkgConfig::HWY)
