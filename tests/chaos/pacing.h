// The pace of the clients. They push at the full pace while a fault begins or
// ends, and may slow down while the run only waits.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/time/time.h"

namespace paramo::chaos {

// 500 pushes of four rows a second: enough to be in flight whenever a fault
// comes, and three clients more do not fill a small machine.
inline constexpr absl::Duration kPace = absl::Milliseconds(2);

// The run tells its clients through a file when to push at the full pace.
struct Pacing {
  absl::Duration full = kPace;  // between two pushes
  absl::Duration idle;          // zero: the pace is always full
  std::string file;
  bool large_steps = false;  // some pushes also have many wide rows

  // The pace is full for `duration` from now, and idle afterwards. A client
  // notices it at its next push.
  absl::Status SetFullFor(absl::Duration duration) const;
  absl::Status SetFull() const { return SetFullFor(absl::Hours(1)); }
  // The time until the next push.
  absl::Duration ReadPace() const;
};

}  // namespace paramo::chaos
