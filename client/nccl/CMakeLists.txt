paramo_library(client/nccl COLD
  SOURCES nccl_collective.cc
  DEPS paramo::client_collective
  PRIVATE_DEPS paramo::common_cuda)
