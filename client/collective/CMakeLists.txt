paramo_library(client/collective
  SOURCES group.cc mesh.cc operation.cc reduce.cc rendezvous.cc ring.cc
  DEPS paramo::client_core paramo::common_link
  PRIVATE_DEPS paramo::proto)
# GCC's -O2 does not vectorize loops of unknown length.
set_source_files_properties(reduce.cc PROPERTIES
  COMPILE_OPTIONS $<$<CONFIG:Release>:-O3> SKIP_PRECOMPILE_HEADERS ON)
