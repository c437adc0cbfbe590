paramo_library(common/snapshot COLD
  SOURCES chunk.cc manifest.cc repository.cc
  DEPS paramo::common_base paramo::common_blob
  PRIVATE_DEPS paramo::common_hash paramo::proto)
