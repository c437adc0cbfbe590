paramo_library(common/serving
  SOURCES call_throttle.cc copy_ranking.cc flight_limit.cc replica_call.cc
          replica_set.cc
  DEPS paramo::common_transport
  PRIVATE_DEPS gRPC::grpc++ protobuf::libprotobuf absl::synchronization)
