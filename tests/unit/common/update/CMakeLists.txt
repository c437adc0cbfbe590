paramo_test(common_update
  SOURCES adagrad_test.cc adam_test.cc adamw_test.cc conformance_test.cc
          finite_test.cc ftrl_test.cc golden_test.cc initializer_test.cc
          make_rule_test.cc momentum_test.cc nesterov_test.cc reduce_test.cc
          rmsprop_test.cc rowwise_adagrad_test.cc schedule_test.cc sgd_test.cc
  DEPS paramo::common_update PkgConfig::HWY
  LABELS unit)
