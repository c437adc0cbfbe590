paramo_library(common/link
  SOURCES tcp.cc transfer.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_transport)
