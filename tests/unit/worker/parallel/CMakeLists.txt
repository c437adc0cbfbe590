paramo_test(worker_parallel
  SOURCES pipeline_plan_test.cc
  DEPS paramo::worker_step
  LABELS unit)
