// How far a starting server has come, as one line of text for its log, its
// probes and waiting clients, and as a count of steps for the coordinator.
#pragma once

#include <cstdint>
#include <string>

#include "absl/strings/string_view.h"
#include "common/base/mutex.h"

namespace paramo {

// Threads: any.
class StartupProgress {
 public:
  // The ids in the data directory; 0 until it is open, and for a new server.
  struct Owner {
    uint64_t cluster_id = 0;
    uint32_t server_id = 0;
  };

  void SetOwner(const Owner& owner);
  // Reports "PHASE: 1.2 of 2.9 GB, DETAIL". Omits the amounts if `total_bytes`
  // is 0, and the detail if it is empty. Call it only after some work is done.
  void Set(absl::string_view phase, uint64_t done_bytes = 0,
           uint64_t total_bytes = 0, absl::string_view detail = {});
  // No local work is under way; the server may be waiting for the coordinator.
  void Clear();

  // The current phase; empty after Clear.
  std::string Text() const;
  // "the server is starting: " and the phase, for a refused request.
  std::string Refusal() const;
  Owner owner() const;
  // Counts the calls of Set, and so stands still while the start hangs.
  uint64_t steps() const;

 private:
  mutable Mutex mu_;
  std::string text_ ABSL_GUARDED_BY(mu_) = "opening the data directory";
  Owner owner_ ABSL_GUARDED_BY(mu_);
  uint64_t steps_ ABSL_GUARDED_BY(mu_) = 0;
};

}  // namespace paramo
