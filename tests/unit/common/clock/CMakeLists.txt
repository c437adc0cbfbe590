paramo_test(common_clock SOURCES deadline_test.cc reminder_test.cc
  DEPS paramo::common_clock LABELS unit core)
