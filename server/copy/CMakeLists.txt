paramo_library(server/copy COLD
  SOURCES own_cluster.cc table_sink.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::client_snapshot paramo::common_snapshot)
