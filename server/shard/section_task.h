// One section on its way through its shard. The service makes it; the shard
// fills the reply and calls done, exactly once.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "absl/container/inlined_vector.h"
#include "absl/time/time.h"
#include "absl/types/span.h"
#include "common/base/ids.h"
#include "common/mem/budget.h"
#include "common/mem/pool.h"
#include "common/mem/rope.h"
#include "common/strand/strand.h"
#include "common/wire/reply.h"
#include "common/wire/request.h"
#include "server/shard/table_part.h"
#include "server/table/load_gate.h"

namespace paramo {

class Shard;

// What an accumulated push must keep alive until its round closes: the bytes
// as they arrived, and the space for the decoded keys and the addresses of
// rows, which stay encoded, of every section of the request. Shared by the
// request, its records and open rounds; then in a Pool.
struct RequestData {
  Rope rope;
  std::vector<Key> keys;
  std::vector<const float*> rows;
  std::vector<wire::SectionFrame> frames;  // of pushes, in the log
  BudgetCharge charge;                     // of rope.pinned_bytes()

  void Clear() {
    rope.Clear();
    keys.clear();
    rows.clear();
    frames.clear();
    charge = BudgetCharge();
  }
  size_t bytes() const { return VectorBytes(keys, rows, frames); }
};

// Life: part of the service's request object, which lives until every section
// is done. Threads: touched by the service before it is posted, then by the
// shard's strand, then by whoever runs done.
struct SectionTask : StrandTask {
  explicit SectionTask(Run run) : StrandTask(run) {}

  // Fixed by the service.
  Shard* shard = nullptr;
  std::shared_ptr<RequestData> data;
  wire::SectionView section;
  const SectionDirectory* directory = nullptr;  // null: not read yet
  bool is_pull = false;
  bool follows_push = false;  // a pull that sees the pushes of its request
  // After the response the service asks Shard::ClaimUnfinishedRound.
  bool defers_rounds = false;
  // Space for the parts, within data: an item for every 8 bytes of key block.
  absl::Span<Key> keys;
  absl::Span<const float*> rows;  // pushes
  // Listed by the service for a pull or a section that it split, and by the
  // shard for other pushes.
  absl::InlinedVector<TablePart, 1> parts;
  wire::SectionFrame* frame = nullptr;  // pushes that are not split; in data
  bool decoded = false;                 // the service split the section
  // Pulls: where the rows go; outs[i] for key i when the section was split.
  uint8_t* out = nullptr;
  std::vector<uint8_t*> outs;
  absl::Duration deadline;    // steady time, as the next
  absl::Duration held_until;  // of a push that waits for the number before it
  void (*done)(SectionTask*) = nullptr;

  // Filled by the shard.
  wire::SectionReply reply;
  uint64_t resolved_in = 0;   // see ShardTables::Resolve
  size_t out_bytes = 0;       // what a refresh has written to `out`
  std::vector<Key> own_keys;  // of a parked pull
  uint64_t fetch = 0;         // it waits for rows from the store: which fetch
  std::unique_ptr<LoadGate::Ticket> ticket;  // for the rows that it loads
  // Of a push: pulls of its request that came before it was appended.
  std::vector<SectionTask*> followers;
  absl::Duration parked_at;  // steady time
  absl::Duration parked;     // how long it was
  // It waits, or was refused, because slower workers have not ended their step.
  // Accessed through std::atomic_ref, relaxed, until the task is done: the
  // health thread reads it.
  mutable bool waits_for_workers = false;

  const wire::SectionHeader& header() const { return section.header; }
  // The end of a step belongs to the last part, and is rejected with it.
  bool ends_step() const {
    return header().end_of_clock() &&
           (parts.empty() || !parts.back().rejected());
  }
  // Lets its rows be evicted, and other requests load theirs.
  void ReleaseRows() {
    for (TablePart& part : parts) part.pinned.reset();
    ticket.reset();
  }
  // Where a pull's row for key `i` of `part` goes.
  uint8_t* OutOf(const TablePart& part, size_t i) const {
    return outs.empty() ? out + part.out_offset + i * part.row_bytes : outs[i];
  }
};

}  // namespace paramo
