paramo_library(client/collective
  SOURCES group.cc mesh.cc offers.cc operation.cc reduce.cc rendezvous.cc ring.cc
    undo_log.cc compressed_all_reduce.cc power_sgd.cc
  DEPS paramo::client_core paramo::common_link paramo::common_hash
  PRIVATE_DEPS paramo::proto PkgConfig::HWY)
