paramo_test(integration_chaos
  SOURCES interrupt_test.cc
  DEPS paramo::tests_integration_cluster
  LABELS integration)
add_dependencies(integration_chaos_test paramo-chaos)
