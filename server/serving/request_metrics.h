// The metrics of one method of service Serving.
#pragma once

#include <array>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/metrics/metrics.h"

namespace paramo::serving {

// docs/serve/serving.md explains them.
enum class Outcome {
  kOk,
  kInvalid,
  kLoading,
  kCancelled,
  kLate,
  kOverloaded,
  kFailed
};

// Never returns kLoading or kLate, which a status does not show.
Outcome OutcomeOf(const absl::Status& status);

// Threads: any.
class RequestMetrics {
 public:
  RequestMetrics(MetricsRegistry& metrics, const char* method);

  // For every request, forwarded or not.
  void RecordRequest(absl::Duration time, const absl::Status& status);
  // Only for the requests of clients, so that a failure counts once.
  void RecordResponse(Outcome outcome);

 private:
  static constexpr std::array kOutcomeNames = {
      "ok", "invalid", "loading", "cancelled", "late", "overloaded", "failed"};

  Histogram& time_;
  Counter& errors_;
  std::array<Counter*, kOutcomeNames.size()> responses_ = {};
};

}  // namespace paramo::serving
