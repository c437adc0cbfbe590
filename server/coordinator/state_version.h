// Numbers the cluster states that a coordinator publishes, and records which
// coordinator run published which (common/routing/lineage.h).
#pragma once

#include <cstdint>
#include <map>
#include <memory>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "server/coordinator/changes.h"

namespace paramo {

namespace v1 {
class ClusterState;
class StoredVersion;
}  // namespace v1

// Owned by the core and used on its thread.
class StateVersion {
 public:
  // Sorts after every other key. When a step takes several transactions, a
  // backup that has the step's version therefore has the whole step.
  static constexpr const char* kKey = "version";

  explicit StateVersion(Changes& changes);
  ~StateVersion();

  // Forgets all runs and continues after `version`.
  void Reset(uint64_t version);
  // Errors: DATA_LOSS  `value` is not a StoredVersion
  absl::Status Load(absl::string_view value);

  // Starts a run with the next version.
  void BeginRun();
  // Takes the next version and adds it to the step's changes.
  void Advance();

  // Records that `server` has accepted `version`. The next Advance stores it.
  void NoteAccepted(uint32_t server, uint64_t version);
  // `server` has registered. Its first acceptance of a later state is stored at
  // once, because it tells the server's directory from any earlier copy.
  void NoteStarted(uint32_t server);
  void NoteStopped(uint32_t server) { starting_.erase(server); }
  bool awaits_acceptance() const { return !starting_.empty(); }
  // The newest version that was noted for `server`, or 0.
  uint64_t AcceptedBy(uint32_t server) const;

  uint64_t first_of_run() const;
  void FillState(v1::ClusterState* state) const;

 private:
  Changes& changes_;
  std::unique_ptr<v1::StoredVersion> stored_;
  std::map<uint32_t, uint64_t> starting_;  // the version at each registration
};

}  // namespace paramo
