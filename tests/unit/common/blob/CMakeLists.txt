paramo_test(common_blob
  SOURCES blob_test.cc s3_auth_test.cc
  DEPS paramo::common_blob
  LABELS unit)
