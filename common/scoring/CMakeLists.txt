paramo_library(common/scoring
  SOURCES infer_request.cc published_model.cc request_examples.cc
          request_timeout.cc
  DEPS paramo::common_model
  PRIVATE_DEPS paramo::common_codec nlohmann_json::nlohmann_json)
