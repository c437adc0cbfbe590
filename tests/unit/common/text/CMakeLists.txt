paramo_test(common_text
  SOURCES run_label_test.cc
  DEPS paramo::common_text
  LABELS unit)
