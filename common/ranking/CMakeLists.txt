paramo_library(common/ranking
  SOURCES best_rows.cc queries.cc scorer.cc
  DEPS paramo::common_base absl::status absl::span
  PRIVATE_DEPS PkgConfig::HWY absl::strings)
