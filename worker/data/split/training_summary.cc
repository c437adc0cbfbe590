#include "worker/data/split/training_summary.h"

#include <algorithm>
#include <cmath>

#include "worker/data/record_bytes.h"

namespace paramo {

static_assert(sizeof(TrainingSummary::Key) == 16);
static_assert(sizeof(TrainingSummary::Totals) == 16);
static_assert(sizeof(TrainingSummary::Order) == 16);

TrainingSummary::Key TrainingSummary::Find(uint64_t key) const {
  const auto found = std::ranges::lower_bound(keys, key, {}, &Key::key);
  return found != keys.end() && found->key == key ? *found : Key{key};
}

std::string EncodeTrainingSummary(const TrainingSummary& summary) {
  std::string bytes;
  record_bytes::Put(summary.totals, bytes);
  record_bytes::PutList(summary.files, bytes);
  record_bytes::PutList(summary.sample, bytes);
  // A summary whose uses are in the tags may end before the list.
  const bool has_tests = !summary.trained_tests.empty();
  const bool has_orders = has_tests || !summary.orders.empty();
  if (summary.totals.examples == 0 || !summary.keys.empty() || has_orders) {
    record_bytes::PutList(summary.keys, bytes);
  }
  if (has_orders) record_bytes::PutList(summary.orders, bytes);
  if (has_tests) record_bytes::PutList(summary.trained_tests, bytes);
  return bytes;
}

absl::StatusOr<TrainingSummary> DecodeTrainingSummary(absl::string_view bytes) {
  TrainingSummary summary;
  if (bytes.empty()) return summary;
  TrainingSummary::Totals& totals = summary.totals;
  const bool complete =
      record_bytes::Take(bytes, totals) &&
      record_bytes::TakeList(bytes, summary.files) &&
      record_bytes::TakeList(bytes, summary.sample) &&
      ((bytes.empty() && totals.examples > 0) ||
       record_bytes::TakeList(bytes, summary.keys)) &&
      (bytes.empty() || record_bytes::TakeList(bytes, summary.orders)) &&
      (bytes.empty() || record_bytes::TakeList(bytes, summary.trained_tests));
  const auto valid = [](const TrainingSummary::Key& key) {
    return key.uses >= 0 && std::isfinite(key.uses + key.weight);
  };
  if (complete && totals.examples >= 0 && totals.curvature >= 0 &&
      std::isfinite(totals.examples + totals.curvature + totals.bias) &&
      std::ranges::is_sorted(summary.files) &&
      std::ranges::is_sorted(summary.sample) &&
      std::ranges::is_sorted(summary.trained_tests) &&
      std::ranges::is_sorted(summary.keys, {}, &TrainingSummary::Key::key) &&
      std::ranges::all_of(summary.keys, valid)) {
    return summary;
  }
  return absl::DataLossError("the model's training summary is damaged");
}

}  // namespace paramo
