// Shows the progress of a snapshot, a restore, a publish or a copy.
#pragma once

#include <string>

#include "absl/time/time.h"
#include "common/base/progress_line.h"
#include "paramo/snapshot.h"

namespace paramo::cli {

// Writes to stderr. A log also gets a line when the phase or the reason for a
// wait changes. Threads: one at a time.
class SnapshotProgressLine {
 public:
  explicit SnapshotProgressLine(absl::Duration now);

  void Observe(const SnapshotProgress& progress, absl::Duration now);

 private:
  std::string Describe(const SnapshotProgress& progress) const;

  paramo::ProgressLine line_;
  Forecast forecast_;  // of the current phase
  std::string phase_;
  std::string shown_stage_;  // the phase, attempt and wait of the last line
};

}  // namespace paramo::cli
