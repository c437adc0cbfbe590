paramo_library(common/update
  SOURCES adagrad.cc adam.cc adamw.cc finite.cc ftrl.cc initializer.cc latest.cc
          momentum.cc nesterov.cc normal_quantile.cc partial_rowwise_adam.cc
          rmsprop.cc rowwise_adagrad.cc rule.cc schedule.cc sgd.cc
          uncorrected_adam.cc last_block.cc
  DEPS paramo::common_base paramo::common_rules absl::statusor absl::strings
  PRIVATE_DEPS paramo::proto PkgConfig::HWY)
