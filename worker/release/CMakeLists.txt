paramo_library(worker/release COLD
  SOURCES day_data.cc day_lock.cc day_plan.cc day_standing.cc day_start.cc
  DEPS paramo::client_include paramo::client_model paramo::common_versions
       paramo::worker_step
  PRIVATE_DEPS paramo::client_records paramo::common_hash paramo::common_text)
