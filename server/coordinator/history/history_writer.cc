#include "server/coordinator/history/history_writer.h"

#include <future>
#include <string>
#include <utility>

#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/history.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kWritePeriod = absl::Seconds(1);
// A run takes under 40 KB, so that many fit into a transaction with the events.
constexpr size_t kRunsPerTransaction = 32;

}  // namespace

HistoryWriter::HistoryWriter(const Leadership& leadership, KvStore& kv,
                             const Calendar& calendar)
    : leadership_(leadership), kv_(kv), calendar_(calendar) {
  const auto step = [this] {
    Write(/*all=*/false);
    return kWritePeriod;
  };
  thread_.Start("history", step, kWritePeriod);
}

void HistoryWriter::Finish() {
  thread_.Stop();
  Write(/*all=*/true);
}

void HistoryWriter::Write(bool all) {
  const absl::StatusOr<std::shared_ptr<Term>> term = leadership_.Current();
  if (!term.ok()) return;
  if (term_.lock() != *term) pending_ = {};  // the term has read the store
  term_ = *term;
  TakeChanges(**term, all);
  absl::Status status;
  while (status.ok() && (pending_.events || !pending_.runs.empty())) {
    status = WriteSome((*term)->fence);
  }
  if (!std::exchange(is_failing_, !status.ok()) && !status.ok()) {
    LogWarning("cannot store the history of runs and events yet: %s",
               ToString(status));
  }
}

void HistoryWriter::TakeChanges(Term& term, bool all) {
  // Shared with the loop, which may still be in set_value when this returns.
  const auto result = std::make_shared<std::promise<HistoryChanges>>();
  std::future<HistoryChanges> done = result->get_future();
  const auto take = [result, all, date = calendar_.Now().time](Core& core,
                                                               absl::Duration) {
    result->set_value(core.suspension().ok()
                          ? core.history().TakeChanges(date, all)
                          : HistoryChanges());
  };
  if (!term.loop->Post(take).ok()) return;
  HistoryChanges changes = done.get();
  for (auto& [id, run] : changes.runs) pending_.runs[id] = std::move(run);
  if (changes.events) pending_.events = std::move(changes.events);
}

absl::Status HistoryWriter::WriteSome(const StoreFence& fence) {
  KvTxn txn;
  if (!fence.absent()) {
    txn.compares.push_back(
        {fence.key, KvCompare::Target::kCreateRevision, fence.create_revision});
  }
  if (pending_.events) {
    txn.puts.push_back(
        {History::KeyOfEvents(), pending_.events->SerializeAsString()});
  }
  auto end = pending_.runs.begin();
  for (size_t count = 0;
       count < kRunsPerTransaction && end != pending_.runs.end();
       ++count, ++end) {
    const auto& [id, run] = *end;
    if (run == nullptr) {
      txn.deletes.push_back(History::KeyOfRun(id));
    } else {
      txn.puts.push_back({History::KeyOfRun(id), run->SerializeAsString()});
    }
  }
  PARAMO_ASSIGN_OR_RETURN(const KvTxnResult result, kv_.Txn(txn));
  if (!result.succeeded) {
    return absl::AbortedError("another coordinator leads");
  }
  pending_.events = nullptr;
  pending_.runs.erase(pending_.runs.begin(), end);
  return absl::OkStatus();
}

}  // namespace paramo
