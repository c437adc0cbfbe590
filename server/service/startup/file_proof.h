// Whether a restarted server can prove that its files have every record that it
// acknowledged (docs/internals/replication.md, "Discarding a record").
#pragma once

#include <atomic>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/routing/lineage.h"

namespace paramo {

class MetaStore;

// A start without proof is noted in the metadata, because the exit stamp of a
// later run says nothing about what this start lacked.
//
// Owned by ServerStorage. Threads: holds() on any; the others one at a time.
class FileProof {
 public:
  // Call it before the log arms its stamps. `are_final`: the files are from the
  // end of the process that wrote them. `last`: their newest state.
  // Errors: of reading `meta`, which must outlive the other calls
  absl::Status NoteStart(MetaStore& meta, bool are_final, StateStamp last);

  // Call it before the shards get `state`. Only a coordinator that knows the
  // server's starts refuses the final files of an earlier run, and a rebuilt
  // store knows none.
  void NoteState(const v1::ClusterState& state);

  // Deletes the note if every in-sync replica of the server is confirmed.
  void Settle(absl::FunctionRef<bool()> are_all_confirmed);

  bool holds() const { return holds_.load(std::memory_order_relaxed); }

 private:
  void Withdraw();

  MetaStore* meta_ = nullptr;
  StateStamp last_;
  bool has_state_ = false;
  bool is_noted_ = false;
  std::atomic<bool> holds_{false};  // relaxed: it guards no other data
};

}  // namespace paramo
