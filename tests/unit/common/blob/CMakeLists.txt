paramo_test(common_blob
  SOURCES blob_test.cc interruptible_store_test.cc s3_auth_test.cc
  DEPS paramo::common_blob
  LABELS unit)
