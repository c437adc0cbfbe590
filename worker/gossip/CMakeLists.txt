paramo_library(worker/gossip COLD
  SOURCES gossip_trainer.cc peer_batches.cc peer_model.cc
  DEPS paramo::worker_replicated paramo::client_gossip
  PRIVATE_DEPS paramo::common_config paramo::common_tensor_file)
