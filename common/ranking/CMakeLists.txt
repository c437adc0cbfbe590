paramo_library(common/ranking
  SOURCES best_rows.cc clustering.cc list_index.cc queries.cc recall_tuner.cc retrieval.cc
    scorer.cc search_filter.cc
  ALONE clustering.cc list_index.cc recall_tuner.cc retrieval.cc
  DEPS paramo::common_base absl::status absl::statusor absl::span
  PRIVATE_DEPS PkgConfig::HWY absl::strings)
