paramo_library(common/versions COLD
  SOURCES archive.cc days.cc gate.cc gate_data.cc gate_model.cc registry.cc
    registry_file.cc retention.cc version_list.cc
  DEPS paramo::common_snapshot
  PRIVATE_DEPS paramo::common_config paramo::common_hash paramo::proto
    paramo::common_text nlohmann_json::nlohmann_json)
