# A real etcd (Debian's etcd-server), and what stands on it.
paramo_library(tests/integration/etcd COLD
  SOURCES etcd_cluster.cc etcd_proxy.cc
  DEPS paramo::tests_etcd paramo::tests_integration_cluster
  PRIVATE_DEPS paramo::common_transport paramo::proto_etcd GTest::gtest)

# One cluster for all of a program's tests: starting it takes seconds.
paramo_test(etcd_kv
  SOURCES etcd_conformance_test.cc etcd_fault_test.cc
  DEPS paramo::tests_integration_etcd paramo::server_coordinator
       paramo::common_clock
  LABELS integration
  WHOLE)
add_dependencies(etcd_kv_test paramo)
paramo_test(coordinators
  SOURCES bad_store_test.cc failover_test.cc security_test.cc
  DEPS paramo::tests_integration_etcd paramo::server_coordinator
       paramo::common_transport paramo::proto_etcd paramo::proto_grpc
  LABELS integration
  WHOLE)
add_dependencies(coordinators_test paramo paramo-coordinator paramo-server)
