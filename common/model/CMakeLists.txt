# Serving processes link this library, so it must not use OpenBLAS. Loading
# OpenBLAS starts threads that take memory and receive signals.
paramo_library(common/model
  SOURCES dense_layers.cc feature_model.cc interactions.cc joined_rows.cc keyed_layer.cc
          model_kind.cc model_schema.cc schema_rows.cc scorer.cc small_product.cc unseen_values.cc
          uses_by_key.cc
  DEPS paramo::common_base paramo::common_features paramo::common_threads absl::strings absl::span
  PRIVATE_DEPS nlohmann_json::nlohmann_json PkgConfig::HWY)
