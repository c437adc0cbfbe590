#include "worker/data/split/training_history.h"

#include <algorithm>
#include <cmath>

#include "worker/data/record_bytes.h"

namespace paramo {

static_assert(sizeof(TrainingHistory::Key) == 16);
static_assert(sizeof(TrainingHistory::Totals) == 16);

TrainingHistory::Key TrainingHistory::Find(uint64_t key) const {
  const auto found = std::ranges::lower_bound(keys, key, {}, &Key::key);
  return found != keys.end() && found->key == key ? *found : Key{key};
}

std::string EncodeHistory(const TrainingHistory& history) {
  std::string bytes;
  record_bytes::Put(history.totals, bytes);
  record_bytes::PutList(history.files, bytes);
  record_bytes::PutList(history.sample, bytes);
  // A release before 0.8.0 would ignore the tags, so it gets no list to accept.
  if (history.totals.examples == 0 || !history.keys.empty()) {
    record_bytes::PutList(history.keys, bytes);
  }
  return bytes;
}

absl::StatusOr<TrainingHistory> DecodeHistory(absl::string_view bytes) {
  TrainingHistory history;
  if (bytes.empty()) return history;
  TrainingHistory::Totals& totals = history.totals;
  const bool complete = record_bytes::Take(bytes, totals) &&
                        record_bytes::TakeList(bytes, history.files) &&
                        record_bytes::TakeList(bytes, history.sample) &&
                        ((bytes.empty() && totals.examples > 0) ||
                         record_bytes::TakeList(bytes, history.keys));
  const auto valid = [](const TrainingHistory::Key& key) {
    return key.uses >= 0 && std::isfinite(key.uses + key.weight);
  };
  if (complete && totals.examples >= 0 && totals.curvature >= 0 &&
      std::isfinite(totals.examples + totals.curvature + totals.bias) &&
      std::ranges::is_sorted(history.files) &&
      std::ranges::is_sorted(history.sample) &&
      std::ranges::is_sorted(history.keys, {}, &TrainingHistory::Key::key) &&
      std::ranges::all_of(history.keys, valid)) {
    return history;
  }
  return absl::DataLossError("the model's training history is damaged");
}

}  // namespace paramo
