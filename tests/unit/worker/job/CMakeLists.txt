paramo_test(worker_job
  SOURCES job_data_test.cc
  DEPS paramo::worker_job
  LABELS unit)
