// The input is the JSON of a request for scores, and after a zero byte its
// binary data. An accepted request gives valid features in the order of their
// fields.
#include <algorithm>
#include <cmath>
#include <string>

#include "common/scoring/limits.h"
#include "common/scoring/request_examples.h"
#include "tests/fuzz/fuzz_input.h"

namespace paramo::scoring {
namespace {

void CheckRequestExamples(const InferRequest& request,
                          const ExampleFormat& format) {
  const auto examples = ReadRequestExamples(request, format);
  if (absl::IsInvalidArgument(examples.status())) return;
  PARAMO_CHECK(examples.ok() && examples->size() <= kExamplesMax);
  size_t count = 0;
  for (const ExampleFeatures& features : *examples) {
    count += features.size();
    PARAMO_CHECK(std::ranges::is_sorted(features, {}, &Feature::field));
    for (const Feature& feature : features) {
      PARAMO_CHECK(std::isfinite(feature.value) &&
                   feature.field < format.fields());
    }
  }
  PARAMO_CHECK(count <= kValuesMax);
}

void CheckInferRequest(std::string body) {
  std::string json_length;
  if (const size_t end = body.find('\0'); end != std::string::npos) {
    json_length = std::to_string(end);
    body.erase(end, 1);
  }
  const auto request = ParseInferRequest(body, json_length);
  if (absl::IsInvalidArgument(request.status())) return;
  PARAMO_CHECK(request.ok());
  ExampleFormat format;
  CheckRequestExamples(*request, format);  // LIBSVM
  format.numeric = {"x"};
  format.categorical = {"c"};
  format.multi_valued = {"m"};
  CheckRequestExamples(*request, format);
  format.absent_is_missing = format.parquet = true;
  format.reading_version = kReadingVersion;
  CheckRequestExamples(*request, format);
}

}  // namespace
}  // namespace paramo::scoring

PARAMO_FUZZ_TARGET(infer_request, const uint8_t* data, size_t size) {
  paramo::scoring::CheckInferRequest(
      std::string(paramo::fuzz::Input(data, size).Rest()));
  return 0;
}
