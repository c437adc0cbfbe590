paramo_library(common/ranking
  SOURCES best_rows.cc graph_index.cc search_filter.cc queries.cc retrieval.cc scorer.cc
  ALONE graph_index.cc retrieval.cc
  DEPS paramo::common_base absl::status absl::statusor absl::span
  PRIVATE_DEPS PkgConfig::HWY absl::strings)
target_include_directories(paramo_common_ranking SYSTEM PRIVATE ${HNSWLIB_INCLUDE_DIR})
