// Tells which keys have a row, for cells that have more than one reading.
#pragma once

#include <cstdint>
#include <string>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "common/scoring/row_lookup.h"

namespace paramo::scoring {

// A request is read once to collect the questions, which Fetch answers all at
// once, and is then read again. Threads: one.
class KnownRows {
 public:
  // Both return false for a key that was not asked for before Fetch.
  bool Has(uint64_t key) { return states_[key] == State::kPresent; }
  bool Lacks(uint64_t key) { return states_[key] == State::kAbsent; }

  bool has_questions() const { return !states_.empty(); }

  // Errors: those of `lookup`.
  absl::Status Fetch(const RowLookup& lookup, const std::string& entry);

 private:
  enum class State : uint8_t { kAsked, kPresent, kAbsent };

  absl::flat_hash_map<uint64_t, State> states_;
};

}  // namespace paramo::scoring
