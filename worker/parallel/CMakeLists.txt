paramo_library(worker/parallel
  SOURCES layout.cc parallel_step.cc parallel_trainer.cc part.cc part_checkpoint.cc
          part_layers.cc part_state.cc stage_channel.cc
  DEPS paramo::worker_replicated
  PRIVATE_DEPS paramo::common_tensor_file)
