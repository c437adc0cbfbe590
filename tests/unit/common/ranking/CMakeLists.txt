paramo_test(common_ranking
  SOURCES ranking_test.cc retrieval_test.cc
  DEPS paramo::common_ranking
  LABELS unit core)
