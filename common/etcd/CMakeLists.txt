paramo_library(common/etcd COLD
  SOURCES security.cc
  DEPS paramo::common_base absl::statusor absl::strings
  PRIVATE_DEPS paramo::common_config gRPC::grpc++)
