#include "server/serving/scoring/responses.h"

#include <array>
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

JsonValue TensorJson(absl::string_view name, const char* datatype) {
  return JsonValue::Object({{"name", name},
                            {"datatype", datatype},
                            {"shape", JsonValue::Array(std::array{-1})}});
}

HttpResponse LineResponse(std::string json, int status = 200) {
  return {status, std::move(json) + "\n", "application/json"};
}

}  // namespace

HttpResponse JsonResponse(const JsonValue& json, int status) {
  return LineResponse(json.DumpCompact(), status);
}

HttpResponse ErrorResponse(const absl::Status& error) {
  HttpResponse response =
      JsonResponse(JsonValue::Object({{"error", error.message()}}),
                   HttpStatusOf(error.code()));
  if (response.status == 503) response.headers["Retry-After"] = "1";
  return response;
}

HttpResponse ServerMetadataResponse() {
  return JsonResponse(JsonValue::Object(
      {{"name", "paramo"},
       {"version", absl::StripPrefix(kBuild, "paramo ")},
       {"extensions", JsonValue::Array(std::array{"binary_tensor_data"})}}));
}

HttpResponse ModelMetadataResponse(const std::string& model,
                                   const LoadedVersion& version) {
  const ModelSchema& schema = version.model->schema();
  const std::vector<std::string> names = scoring::InputNames(schema.format);
  JsonValue inputs = JsonValue::Array();
  for (size_t field = 0; field < names.size(); ++field) {
    const bool is_numeric = field < schema.format.numeric.size();
    inputs.Append(TensorJson(names[field], is_numeric ? "FP32" : "BYTES"));
  }
  const JsonValue output = TensorJson(scoring::kOutputName, "FP64");
  return JsonResponse(JsonValue::Object(
      {{"name", model},
       {"versions", JsonValue::Array(std::array{absl::StrCat(version.number)})},
       {"platform", absl::StrCat("paramo_", schema.model.kind->name)},
       {"inputs", inputs},
       {"outputs", JsonValue::Array(std::array{output})}}));
}

// Formats the text itself, because the library takes 64 us instead of 24 for
// 1,000 scores.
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
  HttpResponse response = LineResponse(absl::StrFormat(
      R"({"model_name":%s,"model_version":"%d",%s"outputs":[)"
      R"({"name":"%s","datatype":"FP64","shape":[%d]%s}]})",
      JsonString(model), version,
      request.id ? absl::StrCat(R"("id":)", JsonString(*request.id), ",") : "",
      scoring::kOutputName, scores.size(), data));
  if (!request.wants_binary_output) return response;
  response.type = "application/octet-stream";
  response.headers[scoring::kJsonLengthHeader] =
      absl::StrCat(response.body.size());
  response.body.append(reinterpret_cast<const char*>(scores.data()), bytes);
  return response;
}

}  // namespace paramo::serving
