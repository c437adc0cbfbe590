// Polls the verdict that `paramo status` prints, throughout a run.
#pragma once

#include <cstdint>
#include <string>
#include <thread>
#include <vector>

#include "absl/synchronization/notification.h"
#include "common/base/mutex.h"
#include "tests/chaos/request_checks.h"

namespace paramo::chaos {

// Owns a thread, which the destructor joins. Threads: any.
class HealthWatch {
 public:
  // `addresses` are those of the coordinators, separated by commas.
  explicit HealthWatch(const std::string& addresses);
  ~HealthWatch();

  // Returns the samples that began at `from_ns` or later.
  std::vector<HealthSample> Samples(int64_t from_ns) const;

 private:
  void Poll(const std::string& addresses);

  mutable Mutex mu_;
  std::vector<HealthSample> samples_ ABSL_GUARDED_BY(mu_);
  absl::Notification stopping_;
  std::thread thread_;
};

}  // namespace paramo::chaos
