paramo_library(common/features
  SOURCES cell_literals.cc cell_values.cc column_profile.cc date_cells.cc
          feature_scaler.cc label_value.cc libsvm_line.cc list_cells.cc moments.cc
          scaling_statistics.cc
  DEPS paramo::common_base paramo::common_text absl::status absl::statusor absl::span
       absl::flat_hash_map
  PRIVATE_DEPS paramo::common_hash)
