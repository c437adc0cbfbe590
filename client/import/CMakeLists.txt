paramo_library(client/import
  SOURCES importer.cc parts.cc scaler.cc scales.cc
  DEPS paramo::client_core paramo::common_tensor_file
  PRIVATE_DEPS paramo::common_routing)
