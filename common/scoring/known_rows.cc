#include "common/scoring/known_rows.h"

#include <vector>

#include "common/base/status.h"
#include "common/scoring/limits.h"

namespace paramo::scoring {

absl::Status KnownRows::Fetch(const RowLookup& lookup,
                              const std::string& entry) {
  for (auto next = states_.begin(); next != states_.end();) {
    std::vector<uint64_t> keys;
    for (; next != states_.end() && keys.size() < kValuesMax; ++next) {
      keys.push_back(next->first);
    }
    PARAMO_ASSIGN_OR_RETURN(const auto rows, lookup({entry}, keys));
    for (size_t k = 0; k < keys.size(); ++k) {
      states_.at(keys[k]) =
          rows[0].found[k] != 0 ? State::kPresent : State::kAbsent;
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo::scoring
