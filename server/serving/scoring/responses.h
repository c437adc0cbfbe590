// The responses of the Open Inference Protocol (docs/serve/scoring.md).
#pragma once

#include <string>
#include <vector>

#include "absl/status/status.h"
#include "client/loading/loaded_version.h"
#include "common/config/json.h"
#include "common/http/http_server.h"
#include "common/scoring/infer_request.h"

namespace paramo::serving {

HttpResponse JsonResponse(const JsonValue& json, int status = 200);
HttpResponse ErrorResponse(const absl::Status& error);

HttpResponse ServerMetadataResponse();
HttpResponse ModelMetadataResponse(const std::string& model,
                                   const LoadedVersion& version);
HttpResponse ScoresResponse(const std::string& model, uint64_t version,
                            const scoring::InferRequest& request,
                            const std::vector<double>& scores);

}  // namespace paramo::serving
