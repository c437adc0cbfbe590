#include "server/service/requests/request.h"

#include <algorithm>
#include <limits>
#include <numeric>
#include <span>
#include <utility>

#include "absl/types/span.h"
#include "common/base/fault_point.h"
#include "common/base/together.h"
#include "common/hash/crc32c.h"
#include "common/mem/prefetch.h"
#include "server/service/requests/helpers.h"
#include "server/service/requests/plan.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

// A thread is woken for no less: two would be done with 64 KiB no sooner.
constexpr size_t kHelpedBytesMin = size_t{192} << 10;
// Rows that are read from the store take four times as long.
constexpr size_t kHelpedColdBytesMin = kHelpedBytesMin / 4;

[[gnu::always_inline]] inline void PrefetchPayload(const SectionTask& task) {
  Prefetch(task.keys.data(), task.keys.size() * sizeof(Key));
  if (task.is_pull) return;
  size_t offset = task.section.keys.offset;
  for (const Piece& piece : task.data->rope.pieces()) {
    if (offset < piece.size) {
      return Prefetch(piece.data + offset, piece.size - offset);
    }
    offset -= piece.size;
  }
}

}  // namespace

ServedSection::ServedSection() : SectionTask(&ServedSection::Begin) {
  defers_rounds = true;
  done = [](SectionTask* task) {
    auto* section = static_cast<ServedSection*>(task);
    section->SumRows();
    // The request's pulls may wait for a round that needs this memory.
    task->data.reset();
    task->parts.clear();  // while they are in the cache
    section->request->TaskDone();
  };
}

// On the thread that has the rows in its cache.
void ServedSection::SumRows() {
  if (pulled_bytes == 0 || reply.header.code != 0) return;
  reply.header.crc32c =
      Crc32c(out, header().is_refresh() ? out_bytes : pulled_bytes);
}

void ServedSection::Begin(StrandTask* task) {
  auto* section = static_cast<ServedSection*>(task);
  const ServedRequest& request = *section->request;
  if (std::exchange(section->begun_, true) ||
      request.may_begin(request, *section)) {
    if (section->is_pull) ListPulledParts(*section);
    return Shard::RunTask(task);
  }
  section->done(section);
}

void ServedRequest::Clear() {
  view.rope.Clear();
  view.hello.reset();
  view.push.clear();
  view.pull.clear();
  directory.Clear();
  call.reset();
  push.clear();
  pull.clear();
  push_replies.clear();
  pull_replies.clear();
  tasks.clear();
  pull_bytes.clear();
  may_be_cold = false;
  reply_charge = BudgetCharge();
  may_begin = nullptr;
  on_done = nullptr;
}

size_t ServedRequest::bytes() const {
  return VectorBytes(view.push, view.pull, push, pull, push_replies,
                     pull_replies, tasks, pull_bytes) +
         directory.bytes();
}

void ServedRequest::Run(std::shared_ptr<ServedRequest> self, Helpers* helpers) {
  self_ = std::move(self);
  helpers_ = helpers;
  writer_.Begin(view.id, state_version, push.size(), pull_bytes,
                [this](size_t bytes) { return call->MakeBlock(bytes); });
  for (size_t i = 0; i < pull.size(); ++i) {
    uint8_t* values = writer_.values(i);
    for (size_t t = 0; t < pull[i].count; ++t) {
      ServedSection& task = tasks[pull[i].first + t];
      // Addresses were relative to the section's values until now.
      for (uint8_t*& out : task.outs) {
        out = values + reinterpret_cast<uintptr_t>(out);
      }
      task.out = values;
      if (pull[i].count == 1) task.pulled_bytes = pull_bytes[i];
    }
  }
  GroupByShard();
  next_part_.store(0, std::memory_order_relaxed);
  const size_t worth = helpers_ == nullptr ? 0 : HelpersWanted();
  const bool hands_over = MayHandOver(worth);
  const size_t wanted =
      hands_over || part_count_ == 0 ? 0 : std::min(worth, part_count_ - 1);
  left_.store(tasks.size() + wanted + 1, std::memory_order_relaxed);
  if (health != nullptr) health->Begin(*this, health_entry_);
  if (hands_over) {
    HandOver();
    return TaskDone();
  }
  const auto help = [this] {
    Submit();
    TaskDone();
  };
  // The worker waits for this push and for those that follow it at once, so the
  // rest of earlier rounds must leave them the cores.
  const bool is_large_push = wanted > 0 && !push.empty();
  if (is_large_push) helpers->PauseLater(std::chrono::milliseconds(10));
  size_t helping = 0;
  while (helping < wanted && helpers->Call(help, this)) ++helping;
  Submit();
  if (is_large_push) helpers->PauseLater(std::chrono::microseconds(700));
  // The reply does not wait for a helper that has found no core yet.
  if (helping > 0) helping -= helpers->Withdraw(this);
  if (helping < wanted)
    left_.fetch_sub(wanted - helping, std::memory_order_acq_rel);
  TaskDone();
}

// The number of threads that the request's work is worth.
size_t ServedRequest::HelpersWanted() const {
  size_t bytes =
      std::accumulate(pull_bytes.begin(), pull_bytes.end(), received_bytes);
  for (const ServedSection& task : tasks) {
    if (task.header().end_of_clock())
      bytes += task.shard->round_hints().due_bytes();
  }
  return bytes / (may_be_cold ? kHelpedColdBytesMin : kHelpedBytesMin);
}

// Only idle helpers take whole requests, so this thread cannot read requests
// faster than the server runs them.
bool ServedRequest::MayHandOver(size_t helpers_wanted) const {
  return part_count_ > 0 && helpers_wanted >= part_count_ &&
         helpers_->are_many() && helpers_->idle() >= part_count_;
}

// Leaves this thread free for the connection's next request. The tasks enter
// their strands here, which keeps the order of the requests.
void ServedRequest::HandOver() {
  for (ServedSection* next : std::span(parts_).first(part_count_)) {
    while (next != nullptr) {
      Shard* const shard = next->shard;
      const bool is_claimed = shard->strand().TryClaim();
      while (next != nullptr && next->shard == shard) {
        shard->Submit(std::exchange(next, next->next_in_part));
      }
      const auto drain = [shard] {
        const Together together;
        shard->strand().Drain();
      };
      if (is_claimed && !helpers_->Call(drain)) drain();
    }
  }
}

// Sections arrive table by table. Running them shard by shard keeps a shard's
// state in the cache, and lets its records share a replication message.
void ServedRequest::GroupByShard() {
  parts_.fill(nullptr);
  for (auto task = tasks.rbegin(); task != tasks.rend(); ++task) {
    task->next_in_part =
        std::exchange(parts_[task->shard->id() % parts_.size()], &*task);
  }
  part_count_ =
      std::remove(parts_.begin(), parts_.end(), nullptr) - parts_.begin();
}

// The tasks are shared out by shard, so that those of one shard keep their
// order. Their records leave for other servers together, at the end, and are
// synced together.
void ServedRequest::Submit() {
  const Together together;
  for (;;) {
    const size_t part = next_part_.fetch_add(1, std::memory_order_relaxed);
    if (part >= part_count_) break;
    for (ServedSection* next = parts_[part]; next != nullptr;) {
      ServedSection* task = std::exchange(next, next->next_in_part);
      if (next != nullptr) {
        if (next->shard != task->shard) next->shard->PrefetchFields();
        PrefetchPayload(*next);
        if (next->next_in_part) Prefetch(next->next_in_part, sizeof(*next));
      }
      task->shard->Submit(task);
    }
  }
}

void ServedRequest::TaskDone() {
  if (left_.fetch_sub(1, std::memory_order_acq_rel) == 1) Send();
}

bool ServedRequest::WaitsOnlyForWorkers() const {
  size_t waiting = 0;
  for (const ServedSection& task : tasks) {
    waiting +=
        std::atomic_ref(task.waits_for_workers).load(std::memory_order_relaxed);
  }
  return left_.load(std::memory_order_relaxed) <= waiting;
}

// One answer for a section that was split: the first error, or the sums. An
// error whose outcome is not none: other shards have applied their part.
void ServedRequest::Answer(const SectionSlot& slot,
                           wire::SectionReply& answer) {
  if (slot.count == 0) return;  // refused: it is there
  answer = std::move(tasks[slot.first].reply);
  for (size_t i = 1; i < slot.count; ++i) {
    wire::SectionReply& part = tasks[slot.first + i].reply;
    uint32_t outcome = std::max(answer.header.outcome, part.header.outcome);
    if (answer.header.code == 0 && part.header.code != 0) {
      answer = std::move(part);
    }
    answer.header.outcome = outcome;
    if (answer.header.code != 0) continue;
    answer.header.rows_skipped += part.header.rows_skipped;
    answer.header.lsn = std::max(answer.header.lsn, part.header.lsn);
    answer.header.clock = std::min(answer.header.clock, part.header.clock);
  }
}

uint32_t ServedRequest::ParkedMicros() const {
  absl::Duration longest;
  for (const ServedSection& task : tasks) {
    longest = std::max(longest, task.parked);
  }
  return static_cast<uint32_t>(
      std::min<int64_t>(absl::ToInt64Microseconds(longest),
                        std::numeric_limits<uint32_t>::max()));
}

void ServedRequest::Send() {
  if (!push.empty()) FaultPoint("server.push.responding");
  if (health != nullptr) health->End(*this, health_entry_);
  for (size_t i = 0; i < push.size(); ++i) Answer(push[i], push_replies[i]);
  for (size_t i = 0; i < pull.size(); ++i) {
    Answer(pull[i], pull_replies[i]);
    if (view.pull[i].header.is_refresh() && pull[i].count > 0) {
      writer_.Shorten(i, tasks[pull[i].first].out_bytes);
    }
  }
  Message message = writer_.Take(absl::MakeSpan(push_replies),
                                 absl::MakeSpan(pull_replies), ParkedMicros());
  size_t bytes = MessageBytes(message);
  call->Reply(std::move(message));
  if (on_done) on_done(*this, bytes);
  FinishRounds();
  self_.reset();  // from here on this is another request, or none
}

// On helpers, so that this thread can read the worker's next request.
void ServedRequest::FinishRounds() {
  for (const ServedSection& task : tasks) {
    if (!task.shard->ClaimUnfinishedRound()) continue;
    const auto finish = [shard = task.shard] { shard->Post([] {}); };
    if (helpers_ == nullptr || !helpers_->Later(finish)) finish();
  }
}

}  // namespace paramo
