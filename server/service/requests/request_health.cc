#include "server/service/requests/request_health.h"

#include <algorithm>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/health/shard_health.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/requests/request.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

using health::Activity;

// No success has this id, because other keys of the same table may work.
constexpr uint64_t kFinalErrors = ~uint64_t{0};

bool IsCallersMistakeOrRouting(absl::StatusCode code, wire::Reason reason) {
  switch (reason) {
    case wire::Reason::kTooLarge:
    case wire::Reason::kProtocolVersion:
    case wire::Reason::kWrongCluster:
    case wire::Reason::kUnsupported:
    case wire::Reason::kNonFinite:
    case wire::Reason::kSessionExpired:
    case wire::Reason::kSessionFenced:
    case wire::Reason::kNotAMember:
    case wire::Reason::kWrongShard:
    case wire::Reason::kWrongEpoch:
    case wire::Reason::kWrongHistory:
    case wire::Reason::kSeqGap:
      return true;
    case wire::Reason::kStore:  // passes on the store's code, whatever it is
      return false;
    default:
      return code == absl::StatusCode::kInvalidArgument ||
             code == absl::StatusCode::kNotFound ||
             code == absl::StatusCode::kPermissionDenied ||
             code == absl::StatusCode::kUnauthenticated ||
             code == absl::StatusCode::kCancelled;
  }
}

// Whether `work` is the TableOf a table that exists.
bool IsOfTable(const health::Work& work, const ClusterView& view) {
  return std::in_range<TableId>(work.id) &&
         view.FindTable(static_cast<TableId>(work.id)) != nullptr;
}

bool HasLeft(const ClusterView& view, uint64_t server) {
  if (view.state == nullptr) return false;
  const v1::Server& entry =
      ServerOrDefault(*view.state, static_cast<uint32_t>(server));
  return entry.drained() || entry.status() != v1::SERVER_STATUS_UP;
}

}  // namespace

Fault ClassifyError(absl::StatusCode code, wire::Reason reason) {
  if (code == absl::StatusCode::kOk ||
      IsCallersMistakeOrRouting(code, reason)) {
    return Fault::kNone;
  }
  const bool retryable = code == absl::StatusCode::kAborted ||
                         code == absl::StatusCode::kUnavailable ||
                         code == absl::StatusCode::kDeadlineExceeded ||
                         reason == wire::Reason::kOverloaded ||
                         reason == wire::Reason::kChecksum;
  return retryable ? Fault::kRetryable : Fault::kFinal;
}

void RequestHealth::Begin(const ServedRequest& request, Entry& entry) {
  MutexLock lock(mu_);
  entry = {.request = &request, .next = running_};
  if (running_ != nullptr) running_->previous = &entry;
  running_ = &entry;
}

void RequestHealth::End(const ServedRequest& request, Entry& entry) {
  {
    MutexLock lock(mu_);
    (entry.previous != nullptr ? entry.previous->next : running_) = entry.next;
    if (entry.next != nullptr) entry.next->previous = entry.previous;
  }
  for (const ServedSection& task : request.tasks) {
    if (task.waits_for_workers) continue;
    const Activity activity = task.is_pull ? Activity::kPull : Activity::kPush;
    NoteReply({activity, task.shard->id(), task.section}, task.reply,
              request.started + task.parked);
  }
  // Sections that no shard has seen.
  for (size_t i = 0; i < request.push.size(); ++i) {
    if (request.push[i].count > 0) continue;
    const wire::SectionView& view = request.view.push[i];
    NoteReply({Activity::kPush, view.header.shard, view},
              request.push_replies[i], request.started);
  }
  for (size_t i = 0; i < request.pull.size(); ++i) {
    if (request.pull[i].count > 0) continue;
    const wire::SectionView& view = request.view.pull[i];
    NoteReply({Activity::kPull, view.header.shard, view},
              request.pull_replies[i], request.started);
  }
}

void RequestHealth::NoteReply(const Section& section,
                              const wire::SectionReply& reply,
                              absl::Duration began) {
  if (reply.header.is_quota_full) return;  // the server works as configured
  if (reply.header.code != 0) {
    const bool timed_out =
        reply.header.reason == static_cast<uint32_t>(wire::Reason::kDeadline);
    return NoteError(section, reply.header.code, reply.header.reason,
                     reply.message,
                     timed_out ? clock_.Now() - began : absl::ZeroDuration());
  }
  OverloadCounters& overload = overloads_[section.activity == Activity::kPull];
  if (overload.lasts.load(std::memory_order_relaxed)) {
    overload.lasts.store(false, std::memory_order_relaxed);
    overload.recoveries.fetch_add(1, std::memory_order_relaxed);
  }
  troubles_.NoteSuccess(TableOf(section));
  troubles_.NoteSuccess(RetriesOf(section));
  for (const wire::PartReply& part : reply.parts) {
    // Only one part has a message.
    if (!part.message.empty() || part.reason != reply.parts.front().reason) {
      NoteError(section, part.code, part.reason, part.message, {});
    }
  }
}

// The client retries all sections, so the first one stands for them.
void RequestHealth::NoteRefusal(const wire::RequestView& request,
                                const absl::Status& status,
                                wire::Reason reason) {
  if (request.push.empty() && request.pull.empty()) return;
  const bool is_push = !request.push.empty();
  const wire::SectionView& view = is_push ? request.push[0] : request.pull[0];
  NoteError(
      {is_push ? Activity::kPush : Activity::kPull, view.header.shard, view},
      static_cast<uint32_t>(status.code()), static_cast<uint32_t>(reason),
      status.message(), {});
}

void RequestHealth::NoteError(const Section& section, uint32_t code,
                              uint32_t reason, absl::string_view message,
                              absl::Duration waited) {
  const auto why = static_cast<wire::Reason>(reason);
  const Fault fault = ClassifyError(static_cast<absl::StatusCode>(code), why);
  if (fault == Fault::kNone) return;
  if (why == wire::Reason::kOverloaded) {
    OverloadCounters& overload =
        overloads_[section.activity == Activity::kPull];
    overload.refusals.fetch_add(1, std::memory_order_relaxed);
    overload.lasts.store(true, std::memory_order_relaxed);
  }
  if (message.empty()) message = wire::ReasonName(why);
  if (fault == Fault::kFinal) {
    return troubles_.NoteFailure(
        {section.activity, section.shard, kFinalErrors}, message, {});
  }
  troubles_.NoteFailure(TableOf(section), message, kRequestPatience - waited);
  // These affect a whole shard, so any success there shows that they are over.
  if (why == wire::Reason::kReplicas || why == wire::Reason::kShuttingDown) {
    return;
  }
  troubles_.NoteFailure(RetriesOf(section), message, kRequestPatience - waited);
}

RequestHealth::Overload RequestHealth::overload(bool of_pulls) const {
  const OverloadCounters& counters = overloads_[of_pulls];
  return {counters.refusals.load(std::memory_order_relaxed),
          counters.lasts.load(std::memory_order_relaxed),
          counters.recoveries.load(std::memory_order_relaxed)};
}

// Finds failures even if each client gives up quickly.
health::Work RequestHealth::TableOf(const Section& section) {
  return {section.activity, section.shard, section.view.header.table};
}

// Finds one request that keeps failing while others succeed.
health::Work RequestHealth::RetriesOf(const Section& section) {
  const wire::SectionHeader& header = section.view.header;
  const uint64_t sequence =
      section.activity == Activity::kPush ? header.seq : 0;
  // A pull has no sequence number, so its size has to identify it.
  const uint64_t request = sequence != 0 ? sequence : section.view.keys.size;
  return {section.activity, section.shard,
          Mix64(Mix64(header.session + header.table) + request)};
}

void RequestHealth::NoteView(const ClusterView& before,
                             const ClusterView& after) {
  const auto has_changed = [&](size_t shard) {
    if (shard >= std::min(before.shards.size(), after.shards.size())) {
      return false;
    }
    const ShardConfig& old_config = before.shards[shard].config;
    const ShardConfig& config = after.shards[shard].config;
    return old_config.term != config.term ||
           old_config.in_sync != config.in_sync ||
           old_config.min_insync != config.min_insync;
  };
  bool any_has_changed = false;
  for (size_t shard = 0; shard < after.shards.size(); ++shard) {
    any_has_changed |= has_changed(shard);
  }
  const bool has_drop = std::ranges::any_of(
      after.changed_tables,
      [&](TableId table) { return after.FindTable(table) == nullptr; });
  troubles_.Forget([&](const health::Work& work) {
    switch (work.activity) {
      case Activity::kPush:
      case Activity::kPull:
        return has_changed(work.shard) ||
               (has_drop && work.shard < after.shards.size() &&
                !IsOfTable(work, after));
      case Activity::kScan:  // its shard and table are unknown
        return any_has_changed || has_drop;
      case Activity::kMerge:
        return has_drop;
      case Activity::kCopy:
        return has_changed(work.shard) || HasLeft(after, work.id);
      default:
        return false;
    }
  });
}

void RequestHealth::NoteShortage(bool is_short) {
  if (!is_short_.exchange(is_short, std::memory_order_relaxed) || is_short) {
    return;
  }
  troubles_.Forget([](const health::Work& work) {
    return work.activity == Activity::kPush ||
           work.activity == Activity::kPull ||
           work.activity == Activity::kMerge;
  });
}

void RequestHealth::Sample() {
  const absl::Duration now = clock_.Now();
  size_t stalled = 0;
  {
    MutexLock lock(mu_);
    for (Entry* entry = running_; entry != nullptr; entry = entry->next) {
      entry->waiting_since = entry->request->WaitsOnlyForWorkers()
                                 ? absl::InfiniteDuration()
                                 : std::min(entry->waiting_since, now);
      stalled += now - entry->waiting_since >= kRequestPatience;
    }
  }
  if (stalled == 0) return troubles_.NoteSuccess({Activity::kWaiting});
  troubles_.NoteFailure(
      {Activity::kWaiting},
      absl::StrCat(stalled, stalled == 1 ? " request has" : " requests have",
                   " waited for over ", absl::FormatDuration(kRequestPatience),
                   counters_.waiting_for_rows.Value() > 0
                       ? ", probably for rows from the disk"
                       : ", probably for the log or a replica"),
      {});
}

}  // namespace paramo
