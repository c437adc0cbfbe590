paramo_library(worker/scoring
  SOURCES infer_request.cc published_model.cc request_examples.cc
  DEPS paramo::worker_model_core
  PRIVATE_DEPS paramo::common_codec nlohmann_json::nlohmann_json)
