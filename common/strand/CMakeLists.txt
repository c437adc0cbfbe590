paramo_library(common/strand SOURCES strand.cc task_timer.cc
  DEPS paramo::common_base absl::time)
