paramo_library(common/config COLD
  SOURCES arguments.cc config.cc config_main.cc config_parse.cc file.cc json.cc
          memory_limit.cc paths.cc value.cc yaml.cc yaml_map.cc
  DEPS paramo::common_base absl::status absl::statusor absl::strings absl::time
  PRIVATE_DEPS paramo::common_text CLI11::CLI11 yaml-cpp absl::cleanup absl::flat_hash_set
               nlohmann_json::nlohmann_json)
