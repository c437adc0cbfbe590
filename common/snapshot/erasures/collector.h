// Finds the keys that one log has had erased since the cut of one snapshot.
// Restores, copies and serving processes all use it
// (docs/internals/erasure.md).
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "common/snapshot/erasures/erased_key_set.h"
#include "common/snapshot/erasures/run_source.h"

namespace paramo {
namespace v1 {
class Manifest;
}  // namespace v1

namespace erasure {

// Where a snapshot stands in a log.
struct LogPosition {
  static LogPosition Of(const v1::Manifest& manifest, const std::string& log);

  std::string log;
  // These erasures and their predecessors came before the cut.
  std::vector<uint64_t> marks = {};
  // It is compared only with the erasures of release 0.11.0.
  int64_t cut_unix_ms = 0;
  uint64_t only_cluster =
      0;  // if not 0, the runs of other clusters are ignored
};

// Invariants
//   1. keys() only grows, even if runs disappear.
//   2. An erasure counts as later than the cut unless it leads to a mark.
//
// Threads: one.
class Collector {
 public:
  explicit Collector(LogPosition position) : position_(std::move(position)) {}

  // Adds the keys of the erasures that are new to it, each from the first of
  // the refreshed `sources` that has it intact. `newest` is an erasure that
  // must be among them, or 0. Errors: those of RunSource, except the causes of
  // a gap() Cost:   no read if the runs are those of the last call.
  absl::Status Update(std::span<RunSource* const> sources, uint64_t newest = 0);

  const ErasedKeySet& keys() const { return keys_; }

  // The following are as of the last Update.
  // Says why keys() lacks an erasure that is known to exist: NOT_FOUND, or the
  // DATA_LOSS or PERMISSION_DENIED of a source.
  const absl::Status& gap() const { return gap_; }
  bool has_runs() const { return !files_.empty(); }
  // Whether the runs have every marked erasure. If not, they may also lack
  // later ones.
  bool has_marks() const { return has_marks_; }

  const LogPosition& position() const { return position_; }

 private:
  using Ids = std::set<uint64_t>;
  using Predecessors = std::map<uint64_t, uint64_t>;  // as Erasure::previous
  struct Found {
    RunSource* source;
    RunFile file;
    RunHeader header;  // without erasures if it is unreadable
  };

  absl::Status TryUpdate(std::span<RunSource* const> sources, uint64_t newest);
  // Notes `status` if it is the cause of a gap, and otherwise returns it.
  absl::Status Tolerate(const absl::Status& status);
  Ids FindEarlier(const std::vector<Found>& runs);
  absl::Status Collect(const Found& run, const Ids& earlier);
  bool HasAllUpTo(uint64_t id, const Ids& earlier) const;

  const LogPosition position_;
  ErasedKeySet keys_;
  Predecessors collected_;  // the erasures whose keys are in keys_

  std::vector<RunFile> files_;
  uint64_t newest_ = 0;
  absl::Status unreadable_;
  absl::Status gap_;
  bool has_marks_ = position_.marks.empty();
};

}  // namespace erasure
}  // namespace paramo
