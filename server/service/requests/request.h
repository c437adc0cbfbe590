// One Request on its way through the server: its sections, their answers, and
// the reply that is sent when the last of them is done.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <vector>

#include "common/transport/server/incoming_call.h"
#include "common/wire/reply.h"
#include "common/wire/request.h"
#include "server/service/requests/directory.h"
#include "server/service/requests/request_health.h"
#include "server/shard/section_task.h"

namespace paramo {

class Helpers;
class ServedRequest;

struct ServedSection : SectionTask {
  ServedSection();
  ServedRequest* request = nullptr;
  ServedSection* next_in_part = nullptr;
  size_t pulled_bytes = 0;  // at `out`; 0 if the section was split

 private:
  static void Begin(StrandTask* task);
  void SumRows();
  bool begun_ = false;  // what has waited since, for rows say, begins again
};

// The tasks of one section of the request: one, or several when the server
// split it by shard, or none when it was refused before any shard saw it.
struct SectionSlot {
  size_t first = 0;
  size_t count = 0;
};

// Life: the service takes it from a Pool, and it goes back there after the
// reply. Threads: the service fills it on the reading thread; then tasks end on
// any thread.
class ServedRequest {
 public:
  // Asked when a shard is about to begin with a section. False: it is not to,
  // and the section's reply says why.
  using MayBegin = std::function<bool(const ServedRequest&, SectionTask&)>;
  // Called when the reply has been handed over: reply bytes.
  using OnDone = std::function<void(const ServedRequest&, size_t reply_bytes)>;

  // For the Pool.
  void Clear();
  size_t bytes() const;

  // ---- Filling --------------------------------------------------------------

  wire::RequestView view;  // as it came
  RequestDirectory directory;
  std::unique_ptr<IncomingCall> call;
  uint64_t state_version = 0;
  std::vector<SectionSlot> push;
  std::vector<SectionSlot> pull;
  // One for each of those; from the start where no shard sees the section.
  std::vector<wire::SectionReply> push_replies;
  std::vector<wire::SectionReply> pull_replies;
  std::vector<ServedSection> tasks;  // reserved up front: they do not move
  std::vector<size_t> pull_bytes;    // value bytes of each pull section
  size_t received_bytes = 0;
  bool may_be_cold = false;   // some are rows of a table with a memory budget
  BudgetCharge reply_charge;  // of the reply's block, until it is handed over
  absl::Duration started;
  MayBegin may_begin;
  OnDone on_done;
  RequestHealth* health = nullptr;  // may be null

  // Submits every task to its shard, those of one shard in their order; of a
  // large request some on threads of `helpers`, which may be null. `self` is
  // the only reference: the request goes with its reply, maybe before this
  // returns.
  void Run(std::shared_ptr<ServedRequest> self, Helpers* helpers);
  void TaskDone();

  // Whether slower workers are all that it waits for. Any thread, while
  // `health` lists the request.
  bool WaitsOnlyForWorkers() const;

 private:
  void GroupByShard();
  size_t HelpersWanted() const;
  bool MayHandOver(size_t helpers_wanted) const;
  void HandOver();
  void Submit();
  void Send();
  void FinishRounds();
  void Answer(const SectionSlot& slot, wire::SectionReply& answer);
  uint32_t ParkedMicros() const;  // the longest wait of a pull

  std::shared_ptr<ServedRequest> self_;  // while it runs
  Helpers* helpers_ = nullptr;
  RequestHealth::Entry health_entry_;
  wire::ReplyWriter writer_;
  // Tasks not done, and threads that submit. acq_rel: whoever takes it to
  // zero sees what every task wrote.
  std::atomic<size_t> left_{0};
  // The first task of each part. A shard's tasks are all in one part.
  std::array<ServedSection*, 64> parts_{};
  size_t part_count_ = 0;
  std::atomic<size_t> next_part_{0};  // relaxed: who takes a part runs it
};

}  // namespace paramo
