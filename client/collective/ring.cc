#include "client/collective/ring.h"

#include <algorithm>
#include <cstring>

#include "absl/strings/str_cat.h"
#include "client/collective/reduce.h"
#include "client/collective/undo_log.h"
#include "common/base/status.h"

namespace paramo::collective {
namespace {

using Kind = Operation::Kind;

// A chunk is received, reduced and forwarded while it is in the L2 cache.
constexpr size_t kChunkBytes = 256 << 10;
// Chunks that a rank sends before it needs one from its predecessor. 1 MiB
// covers 10 Gbit/s at a latency of 0.8 ms.
constexpr size_t kChunksInFlight = 4;
static_assert(kOfferPayloadBytes <= kChunkBytes);

// Cuts a buffer into one segment per rank, and segments into chunks.
struct Layout {
  size_t ranks;
  size_t elements;
  size_t element_bytes;

  size_t Begin(size_t segment) const {
    return elements * segment / ranks * element_bytes;
  }
  size_t ChunksPerSegment() const {
    const size_t bytes = (elements + ranks - 1) / ranks * element_bytes;
    return (bytes + kChunkBytes - 1) / kChunkBytes;
  }
  template <typename Span>
  Span Chunk(Span buffer, size_t segment, size_t chunk) const {
    const size_t end = Begin(segment + 1);
    const size_t begin = std::min(end, Begin(segment) + chunk * kChunkBytes);
    return buffer.subspan(begin, std::min(kChunkBytes, end - begin));
  }
};

// In step 0 a rank sends segment `first` of `input`. In each step it receives
// the segment before the one it sends, and forwards that in the next step.
// `steps_of`, if given, gets the step of each receive.
link::TransferPlan PlanSteps(const Layout& layout, size_t first, size_t steps,
                             std::span<const std::byte> input,
                             std::span<std::byte> staging,
                             std::vector<size_t>* steps_of = nullptr) {
  link::TransferPlan plan;
  const size_t chunks = layout.ChunksPerSegment();
  for (size_t wave = 0; wave < chunks; wave += kChunksInFlight) {
    const size_t width = std::min(kChunksInFlight, chunks - wave);
    size_t sent = first;
    for (size_t step = 0; step < steps; ++step) {
      const size_t received = (sent + layout.ranks - 1) % layout.ranks;
      for (size_t chunk = wave; chunk < wave + width; ++chunk) {
        if (step == 0) {
          plan.sends.push_back({layout.Chunk(input, sent, chunk)});
        } else {
          const size_t source = plan.receives.size() - width;
          plan.sends.push_back({plan.receives[source], source + 1});
        }
        plan.receives.push_back(layout.Chunk(staging, received, chunk));
        if (steps_of != nullptr) steps_of->push_back(step);
      }
      sent = received;
    }
  }
  return plan;
}

// Reduces one segment of the payloads with the operations of Ring::Reduce, so
// that both give the same bits. The order of two operands decides between zeros
// of either sign and between NaNs, and a rank that works in place swaps them.
void ReduceSegment(std::span<const Offer> offers, const Layout& layout,
                   size_t segment, std::span<std::byte> result,
                   std::span<std::byte> spare) {
  const Operation& call = offers[0].call;
  const std::span<std::byte> part = layout.Chunk(result, segment, 0);
  if (part.empty()) return;
  const Elements total(part.data(), part.size() / layout.element_bytes,
                       call.input_type);
  for (size_t step = 1; step <= layout.ranks; ++step) {
    const Offer& offer = offers[(segment + step) % layout.ranks];
    const auto own = layout.Chunk(offer.payload, segment, 0);
    if (step == 1) {
      std::ranges::copy(own, part.begin());
    } else if (offer.in_place) {
      std::ranges::copy(part, spare.begin());
      std::ranges::copy(own, part.begin());
      Accumulate(call.op, total, spare.data());
    } else {
      Accumulate(call.op, total, own.data());
    }
  }
  if (call.op == ReduceOp::kMean) Divide(total, layout.ranks);
}

bool HasPayload(const Operation& call, size_t rank) {
  return call.kind != Kind::kBroadcast || call.rank == rank;
}

}  // namespace

absl::Status Ring::Run(const Operation& call, const void* input, void* output) {
  const Bytes bytes(static_cast<const std::byte*>(input),
                    call.input_count * ElementBytes(call.input_type));
  const bool pair = call.kind == Kind::kSend || call.kind == Kind::kReceive;
  PARAMO_ASSIGN_OR_RETURN(
      const Bytes result,
      pair ? RunPair(call, bytes) : RunCollective(call, bytes, output));
  if (!result.empty() && result.data() != output)
    std::memmove(output, result.data(), result.size());
  return absl::OkStatus();
}

absl::StatusOr<Ring::Bytes> Ring::RunCollective(const Operation& call,
                                                Bytes input, void* output) {
  const bool is_valid = CheckArguments(call, size()).ok();
  const bool is_small = size() > 1 && input.size() <= kOfferPayloadBytes;
  if (agreed_ && is_valid && !is_small && call.kind == Kind::kAllReduce)
    return Reduce(call, input, output);
  Offer own = {call, call.kind == Kind::kAllReduce && output == input.data()};
  if (is_valid && is_small && HasPayload(call, mesh_.rank)) own.payload = input;
  std::vector<Offer> offers = {own};
  if (size() > 1) {
    PARAMO_ASSIGN_OR_RETURN(offers,
                            exchange_.Gather(own, mesh_, waiter_, bytes_sent_));
  }
  std::vector<Operation> calls(size());
  std::ranges::transform(offers, calls.begin(), &Offer::call);
  PARAMO_RETURN_IF_ERROR(CheckCollective(calls));
  if (is_small) return Combine(offers);
  if (call.kind == Kind::kBroadcast) return Broadcast(input, call.rank);
  if (size() == 1) return input;
  return call.kind == Kind::kAllGather ? Gather(input)
                                       : Reduce(call, input, output);
}

// Computes the result of matching calls from their payloads.
absl::StatusOr<Ring::Bytes> Ring::Combine(std::span<const Offer> offers) {
  const Operation& call = offers[0].call;
  const Layout layout = {size(), call.input_count,
                         ElementBytes(call.input_type)};
  const size_t bytes = layout.Begin(size());
  for (size_t rank = 0; rank < size(); ++rank) {
    if (offers[rank].payload.size() == (HasPayload(call, rank) ? bytes : 0))
      continue;
    return absl::InternalError(
        absl::StrCat("the payload of rank ", rank, " does not fit its call"));
  }
  if (call.kind == Kind::kBroadcast)
    return call.rank == mesh_.rank ? Bytes() : offers[call.rank].payload;
  const std::span<std::byte> staging = Stage(size() * bytes);
  if (call.kind == Kind::kAllGather) {
    for (size_t rank = 0; rank < size(); ++rank)
      std::ranges::copy(offers[rank].payload, staging.data() + rank * bytes);
    return staging;
  }
  const std::span<std::byte> result = staging.first(bytes);
  const bool scatter = call.kind == Kind::kReduceScatter;
  for (size_t segment = 0; segment < size(); ++segment) {
    if (scatter && segment != mesh_.rank) continue;
    ReduceSegment(offers, layout, segment, result, staging.subspan(bytes));
  }
  return scatter ? layout.Chunk(result, mesh_.rank, 0) : result;
}

absl::StatusOr<Ring::Bytes> Ring::RunPair(const Operation& call, Bytes input) {
  if (call.rank >= size() || call.rank == mesh_.rank) {
    return absl::InvalidArgumentError(
        absl::StrCat("rank ", mesh_.rank, " of ", size(),
                     " cannot exchange data with rank ", call.rank));
  }
  link::Peer& peer = mesh_.peers[call.rank];
  Operation theirs = {};
  PARAMO_RETURN_IF_ERROR(
      Transfer({.sends = {{std::as_bytes(std::span(&call, 1))}},
                .receives = {std::as_writable_bytes(std::span(&theirs, 1))}},
               peer, peer));
  PARAMO_RETURN_IF_ERROR(CheckPair(mesh_.rank, call, theirs));
  const bool sends = call.kind == Kind::kSend;
  const std::span<std::byte> staging = Stage(sends ? 0 : input.size());
  PARAMO_RETURN_IF_ERROR(
      Transfer({.sends = {{sends ? input : Bytes()}}, .receives = {staging}},
               peer, peer));
  return staging;
}

absl::StatusOr<Ring::Bytes> Ring::Gather(Bytes input) {
  const std::span<std::byte> staging = Stage(size() * input.size());
  std::ranges::copy(input, staging.data() + mesh_.rank * input.size());
  const Layout layout = {size(), staging.size(), 1};
  PARAMO_RETURN_IF_ERROR(
      Circulate(PlanSteps(layout, mesh_.rank, size() - 1, staging, staging)));
  return staging;
}

// After size - 1 steps, rank r has the reduction of segment r. An all-reduce
// then circulates the finished segments, so all ranks get the same bits.
//
// Staging the result would take an extra pass over memory, so an in-place
// all-reduce works directly on the caller's array and undoes that on failure.
absl::StatusOr<Ring::Bytes> Ring::Reduce(const Operation& call, Bytes input,
                                         void* output) {
  const bool scatter = call.kind == Kind::kReduceScatter;
  const bool in_place = !scatter && output == input.data();
  const std::span<std::byte> staging = Stage(kChunkBytes + input.size());
  const std::span<std::byte> spare = staging.subspan(kChunkBytes);
  const std::span<std::byte> result(
      in_place ? static_cast<std::byte*>(output) : spare.data(), input.size());
  const Layout layout = {size(), call.input_count,
                         ElementBytes(call.input_type)};
  const size_t reducing_steps = size() - 1;
  std::vector<size_t> steps;
  link::TransferPlan plan =
      PlanSteps(layout, (mesh_.rank + size() - 1) % size(),
                (scatter ? 1 : 2) * reducing_steps, input, result, &steps);
  const std::vector<std::span<std::byte>> chunks = plan.receives;
  for (size_t i = 0; in_place && i < chunks.size(); ++i) {
    if (steps[i] < reducing_steps)
      plan.receives[i] = staging.first(chunks[i].size());
  }
  UndoLog undo(result, spare);
  plan.on_receive = [&](size_t i) {
    if (steps[i] >= reducing_steps) return;
    if (in_place && steps[i] == 0) undo.Save(plan.sends[i].bytes);
    if (in_place) undo.Save(chunks[i]);
    const Elements total(chunks[i].data(),
                         chunks[i].size() / layout.element_bytes,
                         call.input_type);
    const std::byte* own = input.data() + (chunks[i].data() - result.data());
    Accumulate(call.op, total, in_place ? staging.data() : own);
    if (call.op == ReduceOp::kMean && steps[i] + 1 == reducing_steps)
      Divide(total, size());
  };
  if (absl::Status status = Circulate(plan); !status.ok()) {
    undo.Restore();
    return status;
  }
  return scatter ? result.subspan(layout.Begin(mesh_.rank), layout.Begin(1))
                 : result;
}

absl::StatusOr<Ring::Bytes> Ring::Broadcast(Bytes input, uint32_t root) {
  const bool forwards = (mesh_.rank + 1) % size() != root;
  const std::span<std::byte> staging =
      Stage(mesh_.rank == root ? 0 : input.size());
  link::TransferPlan plan;
  if (mesh_.rank == root && forwards) plan.sends.push_back({input});
  const Layout layout = {1, staging.size(), 1};
  for (size_t chunk = 0; chunk < layout.ChunksPerSegment(); ++chunk) {
    plan.receives.push_back(layout.Chunk(staging, 0, chunk));
    if (forwards) plan.sends.push_back({plan.receives.back(), chunk + 1});
  }
  PARAMO_RETURN_IF_ERROR(Circulate(plan));
  return staging;
}

std::span<std::byte> Ring::Stage(size_t bytes) {
  if (staging_.size() < bytes) staging_ = std::vector<std::byte>(bytes);
  return {staging_.data(), bytes};
}

absl::Status Ring::Transfer(const link::TransferPlan& plan, link::Peer& to,
                            link::Peer& from) {
  PARAMO_RETURN_IF_ERROR(link::Transfer(plan, to, from, waiter_));
  for (const auto& send : plan.sends) bytes_sent_ += send.bytes.size();
  return absl::OkStatus();
}

}  // namespace paramo::collective
