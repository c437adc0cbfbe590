paramo_library(worker/federated
  SOURCES flat_model.cc learner.cc site_loop.cc site_partition.cc
  DEPS paramo::client_federated paramo::worker_step
  PRIVATE_DEPS paramo::common_tensor_file)
