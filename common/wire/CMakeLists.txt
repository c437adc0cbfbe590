paramo_library(common/wire
  SOURCES bundle.cc checksum.cc envelope.cc generated.cc reason.cc reply.cc request.cc
          returned.cc seal.cc
  ALONE generated.cc
  DEPS paramo::common_base paramo::common_mem paramo::common_hash
  PRIVATE_DEPS paramo::proto)
