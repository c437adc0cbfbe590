paramo_library(common/tensor_file COLD
  SOURCES array_header.cc array_reader.cc metadata.cc npz.cc tensor_file.cc tensor_writer.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_codec paramo::common_config
               PkgConfig::ISAL PkgConfig::LIBZIP nlohmann_json::nlohmann_json absl::cleanup)
