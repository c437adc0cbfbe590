// The faults of storage. Each has several steps, and waits for proof that the
// servers met it.
#pragma once

#include <cstdint>
#include <memory>
#include <string>

#include "absl/status/status.h"
#include "tests/chaos/scene.h"

namespace paramo::chaos {

// The run calls Inject, holds the fault, calls Heal, waits until the cluster is
// whole, and calls Finish.
class StorageFault {
 public:
  virtual ~StorageFault() = default;

  virtual absl::Status Inject(Scene& scene) = 0;
  virtual absl::Status Heal(Scene&) { return absl::OkStatus(); }
  virtual absl::Status Finish(Scene&) { return absl::OkStatus(); }

  // What was done, such as "killed, deleted meta".
  const std::string& detail() const { return detail_; }
  // After Finish: why the fault does not count, or "".
  const std::string& why_no_effect() const { return why_no_effect_; }

 protected:
  std::string detail_;
  std::string why_no_effect_;
};

// Stops or kills `server`, and deletes or empties a part of its directory.
std::unique_ptr<StorageFault> MakeLostFiles(int server, uint64_t seed);
// The same, but replaces a folder with its copy from an earlier stop.
std::unique_ptr<StorageFault> MakeStaleFiles(int server, uint64_t seed);
// Flips a bit in a row file of the running server.
std::unique_ptr<StorageFault> MakeBitRot(int server, uint64_t seed);
// Sends each kind of request above the memory budget to evicted rows.
std::unique_ptr<StorageFault> MakeOverBudget();
// Keeps every server's disk full until health was read while requests failed.
std::unique_ptr<StorageFault> MakeAllDisksFull();

}  // namespace paramo::chaos
