paramo_library(client/collective
  SOURCES group.cc mesh.cc operation.cc reduce.cc rendezvous.cc ring.cc undo_log.cc
  DEPS paramo::client_core paramo::common_link
  PRIVATE_DEPS paramo::proto PkgConfig::HWY)
