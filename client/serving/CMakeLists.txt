paramo_library(client/serving
  SOURCES replicas.cc
  DEPS paramo::client_core
  PRIVATE_DEPS paramo::common_serving paramo::proto paramo::proto_serving)
