paramo_library(client/federated
  SOURCES connection.cc federation.cc secure_round.cc site.cc update.cc
  DEPS paramo::client_core paramo::common_federated
  PRIVATE_DEPS paramo::common_transport paramo::proto_grpc)
