#include "server/serving/request_metrics.h"

#include <cstddef>

namespace paramo::serving {

Outcome OutcomeOf(const absl::Status& status) {
  switch (status.code()) {
    case absl::StatusCode::kOk:
      return Outcome::kOk;
    case absl::StatusCode::kInvalidArgument:
    case absl::StatusCode::kOutOfRange:
    case absl::StatusCode::kNotFound:
    case absl::StatusCode::kPermissionDenied:
      return Outcome::kInvalid;
    case absl::StatusCode::kCancelled:
      return Outcome::kCancelled;
    case absl::StatusCode::kResourceExhausted:
      return Outcome::kOverloaded;
    default:
      return Outcome::kFailed;
  }
}

RequestMetrics::RequestMetrics(MetricsRegistry& metrics, const char* method)
    : time_(metrics.AddHistogram("paramo_serve_request_seconds",
                                 "Time to answer a request.", 1e-9,
                                 {{"method", method}})),
      errors_(metrics.AddCounter("paramo_serve_request_errors_total",
                                 "Failed requests, which clients may repeat.",
                                 {{"method", method}})) {
  for (size_t i = 0; i < responses_.size(); ++i) {
    responses_[i] = &metrics.AddCounter(
        "paramo_serve_responses_total", "Requests of clients, by outcome.",
        {{"method", method}, {"outcome", kOutcomeNames[i]}});
  }
}

void RequestMetrics::RecordRequest(absl::Duration time,
                                   const absl::Status& status) {
  time_.Record(absl::ToInt64Nanoseconds(time));
  if (!status.ok()) errors_.Add();
}

void RequestMetrics::RecordResponse(Outcome outcome) {
  responses_[static_cast<size_t>(outcome)]->Add();
}

}  // namespace paramo::serving
