# The promises of the README, with the binaries as a user runs them.
paramo_test(e2e EACH
  SOURCES command_test.cc debgraph_test.cc demo_test.cc dev_test.cc
          training_test.cc
  DEPS paramo::tests_integration_cluster nlohmann_json::nlohmann_json ZLIB::ZLIB
  LABELS e2e)
add_dependencies(e2e_test paramo paramo-coordinator paramo-server paramo-worker)
