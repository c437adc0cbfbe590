#include "server/serving/scoring/responses.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "absl/strings/strip.h"
#include "common/base/build.h"
#include "common/config/json.h"
#include "common/scoring/published_model.h"

namespace paramo::serving {
namespace {

int HttpStatusOf(absl::StatusCode code) {
  switch (code) {
    case absl::StatusCode::kInvalidArgument:
      return 400;
    case absl::StatusCode::kUnauthenticated:
    case absl::StatusCode::kPermissionDenied:
      return 403;
    case absl::StatusCode::kNotFound:
      return 404;
    case absl::StatusCode::kOutOfRange:
      return 413;
    case absl::StatusCode::kCancelled:
    case absl::StatusCode::kUnavailable:
    case absl::StatusCode::kResourceExhausted:
    case absl::StatusCode::kDeadlineExceeded:
      return 503;
    default:
      return 500;
  }
}

// `more` is empty, or starts with a comma.
std::string TensorJson(absl::string_view name, const char* datatype,
                       int64_t size, absl::string_view more = "") {
  return absl::StrFormat(R"({"name":%s,"datatype":"%s","shape":[%d]%s})",
                         JsonString(name), datatype, size, more);
}

}  // namespace

HttpResponse JsonResponse(std::string json, int status) {
  return {status, std::move(json) + "\n", "application/json"};
}

HttpResponse ErrorResponse(const absl::Status& error) {
  HttpResponse response = JsonResponse(
      absl::StrCat(R"({"error":)", JsonString(error.message()), "}"),
      HttpStatusOf(error.code()));
  if (response.status == 503) response.headers["Retry-After"] = "1";
  return response;
}

HttpResponse ServerMetadataResponse() {
  return JsonResponse(absl::StrFormat(
      R"({"name":"paramo","version":"%s","extensions":["binary_tensor_data"]})",
      absl::StripPrefix(kBuild, "paramo ")));
}

HttpResponse ModelMetadataResponse(const std::string& model,
                                   const LoadedVersion& version) {
  const ModelSchema& schema = version.model->schema();
  std::vector<std::string> inputs = scoring::InputNames(schema.format);
  for (size_t field = 0; field < inputs.size(); ++field) {
    const bool is_numeric = field < schema.format.numeric.size();
    inputs[field] =
        TensorJson(inputs[field], is_numeric ? "FP32" : "BYTES", -1);
  }
  return JsonResponse(
      absl::StrFormat(R"({"name":%s,"versions":["%d"],"platform":"paramo_%s",)"
                      R"("inputs":[%s],"outputs":[%s]})",
                      JsonString(model), version.number,
                      schema.model.kind->name, absl::StrJoin(inputs, ","),
                      TensorJson(scoring::kOutputName, "FP64", -1)));
}

HttpResponse ScoresResponse(const std::string& model, uint64_t version,
                            const scoring::InferRequest& request,
                            const std::vector<double>& scores) {
  const size_t bytes = scores.size() * sizeof(double);
  const auto append = [](std::string* out, double x) { *out += JsonNumber(x); };
  const std::string data =
      request.wants_binary_output
          ? absl::StrCat(R"(,"parameters":{"binary_data_size":)", bytes, "}")
          : absl::StrCat(R"(,"data":[)", absl::StrJoin(scores, ",", append),
                         "]");
  HttpResponse response = JsonResponse(absl::StrFormat(
      R"({"model_name":%s,"model_version":"%d",%s"outputs":[%s]})",
      JsonString(model), version,
      request.id ? absl::StrCat(R"("id":)", JsonString(*request.id), ",") : "",
      TensorJson(scoring::kOutputName, "FP64", std::ssize(scores), data)));
  if (!request.wants_binary_output) return response;
  response.type = "application/octet-stream";
  response.headers[scoring::kJsonLengthHeader] =
      absl::StrCat(response.body.size());
  response.body.append(reinterpret_cast<const char*>(scores.data()), bytes);
  return response;
}

}  // namespace paramo::serving
