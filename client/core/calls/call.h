// One push or pull on its way: what the caller gave, and how far it has come.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <variant>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/core/calls/split.h"
#include "client/core/table_handle.h"
#include "common/base/ids.h"
#include "common/codec/codec.h"
#include "common/wire/form.h"
#include "common/wire/reply.h"
#include "common/wire/section.h"
#include "paramo/future.h"
#include "paramo/options.h"
#include "paramo/rows.h"
#include "paramo/status.h"

namespace paramo::client {

class ErrorFeedback;
class Session;
class ShardVersions;
class StepResiduals;

// Of a section or its answer, without what the blocks hold
// (docs/formats/wire.md): 152 bytes at most, rounded up.
inline constexpr size_t kSectionBytes = 160;

// One table's part of a call. Borrows the caller's memory while the call runs.
struct Part {
  bool is_pull = false;
  std::shared_ptr<const TableHandle> handle;
  // Empty for a dense tensor: position p is then key p.
  std::span<const uint64_t> keys;
  // [n, dim]; of a tensor the elements, so that the last row may be cut.
  std::span<const float> grads;   // pushes
  std::span<const float> pulled;  // pushes: as grads, or empty
  bool initial = false;           // pushes: first values
  const Codec* codec = &F32();    // of values, on the wire
  std::span<float> rows;          // pulls
  Split key_split;                // of `keys`
  // Instead: that of a tensor's blocks, of a plan, or of an earlier pull.
  std::shared_ptr<const Split> shared_split;
  // Of the table when the call began. A bundle has it in its payload, which
  // must be the same in a retry.
  uint32_t version = 0;

  // What travels besides the values.
  wire::Form form;
  double lr_scale = 1;
  size_t slot_floats = 0;  // per row; 0 unless the slots travel
  RowState assigned;
  // Of keys, grads and pulled; null where they are borrowed.
  std::shared_ptr<const void> keys_owner;
  std::shared_ptr<const void> grads_owner;
  std::shared_ptr<const void> pulled_owner;
  std::shared_ptr<const void> rows_owner;  // likewise of rows, slots, counters
  std::span<float> slots;                  // pulls
  std::span<RowCounters> counters;         // pulls

  std::shared_ptr<ShardVersions> versions;  // of `rows`, or null
  bool refreshes = false;                   // `rows` are already filled

  // Compressed pushes are encoded when the call starts.
  std::shared_ptr<ErrorFeedback> feedback;  // shared with the PushCompressor
  std::vector<uint8_t> encoded;             // [blocks, encoded_row_bytes]
  size_t encoded_row_bytes = 0;

  const Split& split() const {
    return shared_split ? *shared_split : key_split;
  }
  // Floats per key in `grads` and `rows`.
  uint32_t dim() const {
    return form.has(wire::Form::kTags) ? 1 : handle->info.spec.dim;
  }
  // Bytes of a row on the wire.
  size_t value_bytes() const {
    if (feedback != nullptr) return encoded_row_bytes;
    return form.RowBytes(codec->row_bytes(dim()) * (pulled.empty() ? 1 : 2),
                         slot_floats);
  }
  Key KeyAt(uint32_t position) const {
    return keys.empty() ? position : keys[position];
  }
};

// Distinct keys [begin, end) of a part, all on one shard.
struct Slice {
  static constexpr uint32_t kNoPart = ~0u;

  uint32_t part = kNoPart;  // kNoPart: nothing but an end of clock
  uint32_t begin = 0;
  uint32_t end = 0;
};

// What becomes one section: a slice, or a bundle of slices that begins with
// this one. Fixed when the call starts.
struct Parcel : Slice {
  ShardId shard = 0;
  uint32_t first_slice = 0;  // in Call::slices
  uint32_t slices = 1;
  // A push also names this many slices from the end of the next parcel, a pull,
  // so that it can return tensors that it does not change.
  uint32_t returned_only = 0;
  bool is_pull = false;
  bool end_of_clock = false;
  size_t bytes = 0;  // of the section or of its answer, the larger

  bool is_bundle() const { return slices + returned_only > 1; }
};

enum class ParcelState : uint8_t {
  kQueued,    // a push: the session's window on its shard is full
  kReady,     // to be sent as soon as its server may have more
  kKeptBack,  // a push: an earlier one of its shard must be sent again first
  kWaiting,   // until `due`, or until a newer shard map comes
  kInFlight,
  kAnswering,  // its answer is being read into the caller's memory
  kSettled,    // answered, or given up
};

// How far a parcel has come. Owned by Delivery once the call has started.
struct Progress {
  ParcelState state = ParcelState::kReady;
  bool left = false;  // some attempt may have reached a server
  int attempts = 0;
  SeqNo seq = 0;           // 0 = none yet
  absl::Duration due;      // kWaiting: not before
  bool wants_map = false;  // kWaiting: or as soon as a newer map is here
  // The last attempt: its request, shard configuration, and the session's
  // first unsettled number, floor and server then.
  uint64_t flight = 0;
  Epoch epoch = 0;
  SeqNo lowest = 0;
  Epoch floor_epoch = 0;
  Lsn floor_lsn = 0;
  std::string_view endpoint;  // Delivery's
  // Set if it asked only for the rows that changed after this LSN.
  std::optional<Lsn> refresh_base;
  wire::SectionReplyHeader answer;
  std::vector<wire::PartReply> parts;  // of that answer
  bool request_refused = false;        // `answer` did not come from the shard
  absl::Status error;  // why it was not answered well (the last time)
  // The last failure that explains a missed deadline. A later timeout, or a gap
  // that an earlier push left, replaces `error` but not this.
  absl::Status cause;

  // The entry of `parts` for slice `index` of the parcel, or null.
  const wire::PartReply* PartAt(size_t index) const;
  // kNone: the slice was not taken.
  wire::Outcome OutcomeAt(size_t index) const;
};

// Life: shared by Delivery, by requests in flight and by threads working on
// its messages; then another call's (CallPool). The promise is kept when
// nothing touches the caller's memory.
struct Call {
  // Fixed before Start.
  std::vector<Part> parts;
  std::vector<Parcel> parcels;          // by shard; in each, pushes first
  std::vector<Slice> slices;            // in the same order
  std::shared_ptr<Session> session;     // null: pulls without a session
  std::shared_ptr<StepResiduals> step;  // null unless the step is compressed
  uint64_t clock = 0;
  uint64_t pull_clock = 0;
  uint32_t examples = 1;
  uint64_t data_position = 0;
  absl::Duration start;
  absl::Duration deadline;
  bool is_push = false;       // has at least one push parcel
  size_t bytes = 0;           // of all parcels
  bool is_admitted = false;   // as in PushOptions
  bool repeats_step = false;  // see EndedSteps
  // As in StepOptions.
  bool pulled_ahead = false;
  bool filler = false;  // settles numbers of a call that gave up
  // Nobody waits for a filler.
  std::variant<std::monostate, Promise<Status>, Promise<Result<PushAck>>>
      promise;
  // If set, it gets the result of the pulls, and `promise` that of the pushes
  // alone. Servers then hold a request with pulls for at most `hold`, so a pull
  // that waits for other workers never makes the pushes time out.
  std::optional<Promise<Status>> pull_promise;
  absl::Duration hold = absl::InfiniteDuration();

  // Guarded by the Core's lock.
  bool is_dropped = false;        // the future of its pushes is gone
  bool are_rows_dropped = false;  // the future of its pulls is gone
  size_t copied_bytes = 0;        // of borrowed arrays, when it was dropped

  // Owned by Delivery.
  uint64_t number = 0;
  // Session::taken() once all its pushes are numbered. A snapshot uses it to
  // include the call on all shards or on none.
  uint32_t colour = 0;
  bool is_transferred = false;     // uses the transfer connections
  std::vector<Progress> progress;  // [parcels]
  size_t open = 0;                 // parcels not settled
  int busy = 0;                    // threads in the caller's memory
  absl::Duration parked;           // the longest that a server made it wait
  // Delivery looks at it unasked then, or before.
  absl::Duration wake = absl::InfiniteDuration();
  absl::Duration next_log;

  std::span<const Slice> SlicesOf(const Parcel& parcel) const {
    if (!parcel.is_bundle()) return {static_cast<const Slice*>(&parcel), 1};
    return {&slices[parcel.first_slice], parcel.slices};
  }
  // `push` must be an element of `parcels`.
  std::span<const Slice> ReturnedOnlyOf(const Parcel& push) const {
    if (push.returned_only == 0) return {};
    return SlicesOf((&push)[1]).last(push.returned_only);
  }
};

// Calls that are over, kept for the memory of their lists: the next ones ask
// for none. Threads: the owner serialises them by a lock under which everybody
// lets go of calls too. So who is seen to refer to one no more has done with
// it.
class CallPool {
 public:
  // One that is like new.
  std::shared_ptr<Call> Take();
  // Keeps it, unless somebody still refers to it: a queue that it has yet to
  // leave, say.
  void Give(std::shared_ptr<Call> call);

 private:
  std::vector<std::shared_ptr<Call>> calls_;
};

// Largest request that is made of many sections, and largest section: a bigger
// call becomes several requests, so that the server works on the first while
// the next is written. One row may exceed it (dim 65,536 is 256 KiB).
inline constexpr size_t kRequestBytesTarget = size_t{4} << 20;

struct ParcelOptions {
  uint32_t shard_count = 1;
  // The last push parcel of every shard carries the mark, and shards that no
  // push touches get an empty one.
  bool end_of_clock = false;
};

// Cuts call.parts into call.parcels and call.slices (parcels.cc). The slices of
// one shard share a parcel where they can: pulls do, and so do the gradients of
// different tables of one durability.
void MakeParcels(const ParcelOptions& options, Call& call);

}  // namespace paramo::client
