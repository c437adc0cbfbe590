paramo_library(worker/reference
  SOURCES reference.cc reference_rounds.cc reference_table.cc sparse_reference.cc
  DEPS paramo::worker_step)
