paramo_library(common/hash
  SOURCES crc32c.cc hash128.cc
  DEPS paramo::common_base
  PRIVATE_DEPS PkgConfig::ISAL PkgConfig::XXHASH)
