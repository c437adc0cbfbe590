paramo_library(common/threads
  SOURCES threads.cc
  DEPS paramo::common_base)
