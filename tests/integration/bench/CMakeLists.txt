paramo_test(bench_smoke EACH
  SOURCES smoke_test.cc
  DEPS paramo::tests_kit nlohmann_json::nlohmann_json
  LABELS bench)
add_dependencies(bench_smoke_test paramo paramo-bench paramo-coordinator paramo-server)
