#include "server/service/startup/file_proof.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "server/store/meta_store.h"

namespace paramo {
namespace {

constexpr char kUnprovenKey[] = "unproven";

bool HasRun(const v1::ClusterState& state, uint64_t run) {
  return std::ranges::contains(state.runs(), run, &v1::CoordinatorRun::id);
}

}  // namespace

absl::Status FileProof::NoteStart(MetaStore& meta, bool are_final,
                                  StateStamp last) {
  meta_ = &meta;
  last_ = last;
  PARAMO_ASSIGN_OR_RETURN(const auto note, meta.Get(kUnprovenKey));
  is_noted_ = note.has_value();
  holds_.store(!is_noted_, std::memory_order_relaxed);
  if (!are_final) Withdraw();
  return absl::OkStatus();
}

void FileProof::NoteState(const v1::ClusterState& state) {
  if (std::exchange(has_state_, true) || last_.version == 0) return;
  if (!HasRun(state, last_.run)) Withdraw();
}

void FileProof::Settle(absl::FunctionRef<bool()> are_all_confirmed) {
  if (is_noted_ && are_all_confirmed()) {
    is_noted_ = !meta_->Delete(kUnprovenKey).ok();
  }
}

// A server must be able to start on a full disk.
void FileProof::Withdraw() {
  holds_.store(false, std::memory_order_relaxed);
  if (is_noted_) return;
  const absl::Status stored = meta_->Put(kUnprovenKey, "");
  is_noted_ = stored.ok();
  if (stored.ok()) return;
  LogWarning("cannot note that the data directory may be an older copy: %s",
             ToString(stored));
}

}  // namespace paramo
