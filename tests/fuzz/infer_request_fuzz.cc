// The input is the JSON of a request for scores, and after a zero byte its
// binary data. An accepted request gives valid features in the order of their
// fields.
#include <algorithm>
#include <cmath>
#include <string>

#include "common/scoring/limits.h"
#include "common/scoring/request_examples.h"
#include "common/scoring/request_timeout.h"
#include "common/scoring/value_counts.h"
#include "tests/fuzz/fuzz_input.h"

namespace paramo::scoring {
namespace {

// Half of all keys have a row.
absl::StatusOr<std::vector<FoundRows>> FindOddKeys(
    const std::vector<std::string>&, const std::vector<uint64_t>& keys) {
  FoundRows rows;
  for (const uint64_t key : keys) rows.found += static_cast<char>(key % 2);
  return std::vector<FoundRows>{rows};
}

void CheckRequestExamples(const InferRequest& request,
                          const ModelSchema& schema) {
  auto examples = ReadRequestExamples(request, schema, FindOddKeys);
  if (absl::IsInvalidArgument(examples.status())) return;
  PARAMO_CHECK(examples.ok() && examples->own.size() <= kExamplesMax);
  for (const ValueCounts& counts : ValueCounter(schema).Count(*examples)) {
    PARAMO_CHECK(counts.missing <= counts.values &&
                 counts.missing <= kExamplesMax);
  }
  examples->own.push_back(examples->shared);
  size_t count = 0;
  for (const ExampleFeatures& features : examples->own) {
    count += features.size();
    PARAMO_CHECK(std::ranges::is_sorted(features, {}, &Feature::field));
    for (const Feature& feature : features) {
      PARAMO_CHECK(std::isfinite(feature.value) &&
                   feature.field < schema.format.fields());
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
  const auto timeout = FindRequestTimeout(body);
  PARAMO_CHECK(!timeout.has_value() || *timeout > absl::ZeroDuration());
  const auto request = ParseInferRequest(body, json_length);
  if (absl::IsInvalidArgument(request.status())) return;
  PARAMO_CHECK(request.ok());
  ModelSchema schema;
  ExampleFormat& format = schema.format;
  CheckRequestExamples(*request, schema);  // LIBSVM
  format.numeric = {"x"};
  format.categorical = {"c"};
  format.multi_valued = {"m"};
  CheckRequestExamples(*request, schema);
  format.absent_is_missing = format.parquet = true;
  format.reading_version = kReadingVersion;
  CheckRequestExamples(*request, schema);
  for (const uint32_t type : {ColumnProfile::kDecimal, ColumnProfile::kDuration,
                              ColumnProfile::kFloat32}) {
    for (const uint64_t key : ProfileKeys(format)) {
      schema.statistics.columns[key].traits = type | ColumnProfile::kList;
    }
    CheckRequestExamples(*request, schema);
  }
}

}  // namespace
}  // namespace paramo::scoring

PARAMO_FUZZ_TARGET(infer_request, const uint8_t* data, size_t size) {
  paramo::scoring::CheckInferRequest(
      std::string(paramo::fuzz::Input(data, size).Rest()));
  return 0;
}
