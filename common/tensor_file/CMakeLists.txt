paramo_library(common/tensor_file COLD
  SOURCES npz.cc
  DEPS paramo::common_base
  PRIVATE_DEPS ZLIB::ZLIB)
