paramo_test(integration_chaos
  SOURCES interrupt_test.cc
  DEPS paramo::tests_kit
  LABELS integration)
add_dependencies(integration_chaos_test paramo-chaos)
