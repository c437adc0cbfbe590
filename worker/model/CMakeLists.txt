paramo_library(worker/model
  SOURCES classifier.cc feature_model_blas.cc held_out_loss.cc
          initial_weights.cc joined_model.cc link.cc local_steps.cc metrics.cc mlp.cc
          key_totals.cc penalty.cc reference_rule.cc score_sorter.cc taper.cc
          device/device_feature_model.cc device/device_link.cc device/device_mlp.cc
  DEPS paramo::common_base paramo::common_rules paramo::worker_compute paramo::worker_data
       paramo::common_model absl::strings absl::span
  PRIVATE_DEPS nlohmann_json::nlohmann_json PkgConfig::HWY)
