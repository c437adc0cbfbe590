paramo_test(tests_chaos
  SOURCES bulk_model_test.cc clients_test.cc ledger_test.cc oracle_test.cc
    proxy_test.cc replay_test.cc report_test.cc request_checks_test.cc
    scalar_rule_test.cc shard_moves_test.cc
  DEPS paramo_tests_chaos paramo::common_wire paramo::common_update
  LABELS unit)
