// The order in which a table with max_rows drops its records.
#pragma once

#include <compare>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "absl/status/statusor.h"
#include "common/update/row_header.h"

namespace paramo {

class RowStore;
struct RunSet;

// When a record was last trained; smaller is older. The time comes first,
// because a restore keeps it but gives new lsns.
struct RowAge {
  uint32_t last_use = 0;
  Lsn lsn = 0;
  Key key = 0;

  static RowAge Of(const RowHeader& header) {
    return {header.last_use, header.lsn, header.key};
  }
  friend auto operator<=>(const RowAge&, const RowAge&) = default;
};

// A uniform sample of records, of at most 96 KiB: those whose keys have the
// smallest hashes (Bar-Yossef et al. 2002). A key may be added several times,
// and counts once, with its newest age.
class AgeSample {
 public:
  // The share of ages below a cutoff has a standard error of at most 1.1%.
  static constexpr size_t kSizeMax = 2048;

  void Add(const RowAge& age);
  bool empty() const { return ages_.empty(); }

  // Returns the newest of the `count` oldest ages that were added. If they did
  // not all fit, it is an estimate and covers at most a third of them, so that
  // its error is small compared with the rest.
  // Needs count > 0 and !empty().
  RowAge Cutoff(uint64_t count);

 private:
  void RemoveDuplicates();

  std::vector<RowAge> ages_;  // fewer than 2 * kSizeMax
  uint64_t hash_max_ = UINT64_MAX;
};

struct AgeQuery {
  size_t record_bytes = 0;  // selects rows or pending keys
  Key from = 0;
  std::optional<RowAge> cutoff;
  size_t old_max = 0;
};

struct StoredAges {
  std::vector<Key> old;       // of records up to the cutoff
  std::vector<RowAge> newer;  // the others
  std::optional<Key> next;    // where to continue; nothing at the end
};

// Reads a few MiB of `runs`. Blocks on the disk.
// Errors: DATA_LOSS  stored rows are missing or damaged; others of the disk
absl::StatusOr<StoredAges> ReadAges(const RowStore& store, const RunSet& runs,
                                    const AgeQuery& query);

}  // namespace paramo
