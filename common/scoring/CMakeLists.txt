paramo_library(common/scoring
  SOURCES cell_reader.cc infer_request.cc known_rows.cc
          pooled_inputs.cc published_model.cc request_examples.cc
          request_timeout.cc spellings.cc value_counts.cc
  DEPS paramo::common_model
  PRIVATE_DEPS paramo::common_codec nlohmann_json::nlohmann_json)
