// Tells the user how much of the data has been read.
#pragma once

#include <cstdint>

#include "common/base/progress_line.h"
#include "common/clock/clock.h"

namespace paramo {

// Shows, for example, "reading the data, 31%: 1200000 rows, 410000 rows/s, 7 s
// left". Threads: one at a time.
class ReadProgress {
 public:
  // `activity` is a literal that begins the line.
  explicit ReadProgress(const char* activity) : activity_(activity) {}

  // Takes the totals so far. `fraction` is 0 if it is unknown.
  void Observe(uint64_t rows, double fraction);

 private:
  const char* const activity_;
  const SteadyClock clock_;
  ProgressLine line_{clock_.Now()};
  Forecast rows_;
  Forecast fraction_;
};

}  // namespace paramo
