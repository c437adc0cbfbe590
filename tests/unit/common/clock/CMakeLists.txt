paramo_test(common_clock SOURCES calendar_test.cc deadline_test.cc reminder_test.cc
  DEPS paramo::common_clock LABELS unit core)
