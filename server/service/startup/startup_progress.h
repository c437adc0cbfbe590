// How far a starting server has come, as one line of text for its log, its
// probes and waiting clients.
#pragma once

#include <cstdint>
#include <string>

#include "absl/strings/string_view.h"
#include "common/base/mutex.h"

namespace paramo {

// Threads: any.
class StartupProgress {
 public:
  // Reports "PHASE: 1.2 of 2.9 GB, DETAIL". Omits the amounts if `total_bytes`
  // is 0, and the detail if it is empty.
  void Set(absl::string_view phase, uint64_t done_bytes = 0,
           uint64_t total_bytes = 0, absl::string_view detail = {});
  // No local work is under way; the server may be waiting for the coordinator.
  void Clear();

  // The current phase; empty after Clear.
  std::string Text() const;
  // "the server is starting: " and the phase, for a refused request.
  std::string Refusal() const;

 private:
  mutable Mutex mu_;
  std::string text_ ABSL_GUARDED_BY(mu_) = "opening the data directory";
};

}  // namespace paramo
