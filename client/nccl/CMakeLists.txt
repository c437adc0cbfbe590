paramo_library(client/nccl COLD
  SOURCES nccl_collective.cc
  DEPS paramo::client_core
  PRIVATE_DEPS paramo::common_cuda)
