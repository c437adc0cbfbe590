# A real etcd (Debian's etcd-server): for tests, and for paramo-chaos.
paramo_library(tests/etcd COLD
  SOURCES etcd_members.cc
  DEPS paramo::client_cli
  PRIVATE_DEPS paramo::common_base paramo::common_transport
    paramo::proto_etcd)
