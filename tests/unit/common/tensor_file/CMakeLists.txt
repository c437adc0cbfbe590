paramo_test(common_tensor_file
  SOURCES npz_test.cc
  DEPS paramo::common_tensor_file ZLIB::ZLIB
  LABELS unit)
