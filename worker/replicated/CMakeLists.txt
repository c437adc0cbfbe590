paramo_library(worker/replicated
  SOURCES checkpoint.cc embedding_rounds.cc gradient_reducer.cc local_replica.cc
          group_trainer.cc replicated_step.cc replicated_trainer.cc
  DEPS paramo::worker_reference paramo::client_collective paramo::common_update
  PRIVATE_DEPS paramo::common_hash)
