#include "server/service/storage/purge_service.h"

#include <pthread.h>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "server/service/blocking_method.h"
#include "server/service/storage/purge.h"

namespace paramo {
namespace {

constexpr absl::Duration kPurgeLease = absl::Seconds(30);
// Other purges may end before a caller has polled its own.
constexpr size_t kPurgeOutcomesKept = 64;

}  // namespace

PurgeService::~PurgeService() {
  calls_.WaitForNone();
  stopping_.store(true, std::memory_order_relaxed);
}

SideService PurgeService::Service() {
  return {"paramo.v1.Purger",
          {BlockingMethod("Purge", this, &PurgeService::Poll, calls_)}};
}

absl::Status PurgeService::Poll(const v1::PurgeRequest& request,
                                v1::PurgeReply& reply) {
  return Advance(request, /*is_unattended=*/false, reply);
}

absl::Status PurgeService::PollUnattended(const v1::PurgeRequest& request,
                                          v1::PurgeReply& reply) {
  return Advance(request, /*is_unattended=*/true, reply);
}

absl::Status PurgeService::Advance(const v1::PurgeRequest& request,
                                   bool is_unattended, v1::PurgeReply& reply) {
  if (request.id() == 0) return absl::InvalidArgumentError("the id is 0");
  const size_t shards = options_.storage.shards().shards().size();
  if (shards == 0) return absl::UnavailableError("the server is starting");
  if (static_cast<size_t>(request.shards_size()) != shards) {
    return absl::InvalidArgumentError(
        absl::StrCat("the request has positions of ", request.shards_size(),
                     " shards, but the cluster has ", shards));
  }
  MutexLock lock(mu_);
  for (const Outcome& outcome : outcomes_) {
    if (outcome.id != request.id()) continue;
    PARAMO_RETURN_IF_ERROR(outcome.kept_paths.status());
    reply.set_done(true);
    for (const std::string& path : *outcome.kept_paths) {
      reply.add_kept_paths(path);
    }
    return absl::OkStatus();
  }
  if (running_ == 0) {
    running_ = request.id();
    is_unattended_ = is_unattended;
    must_yield_ = false;
    activity_ = "starting";
    // This joins the previous thread, which no longer takes the lock.
    thread_ = std::jthread([=, this] { Work(request, is_unattended); });
  }
  const bool is_own = running_ == request.id();
  if (is_own) polled_at_ = options_.clock.Now();
  if (!is_own && is_unattended_) must_yield_ = true;
  reply.set_activity(is_own ? activity_ : "waiting for another erasure");
  return absl::OkStatus();
}

void PurgeService::Work(const v1::PurgeRequest& request, bool is_unattended) {
  pthread_setname_np(pthread_self(), "purge");
  options_.on_begin(request.table());
  Purge purge({.request = request,
               .storage = options_.storage,
               .data_dir = options_.data_dir,
               .cancelled = stopping_,
               .discards_copies = !is_unattended,
               .report = std::bind_front(&PurgeService::Report, this)});
  auto result = purge.Run();
  LogInfo("purging the deleted rows of table %d: %s", request.table(),
          result.ok() ? std::string("done") : ToString(result.status()));
  MutexLock lock(mu_);
  running_ = 0;
  // The next request for a cancelled purge starts it again.
  if (absl::IsCancelled(result.status())) return;
  outcomes_.push_back({request.id(), std::move(result)});
  if (outcomes_.size() > kPurgeOutcomesKept) outcomes_.pop_front();
}

absl::Status PurgeService::Report(const std::string& activity) {
  if (stopping_.load(std::memory_order_relaxed)) {
    return absl::CancelledError("the server is stopping");
  }
  MutexLock lock(mu_);
  if (must_yield_) return absl::CancelledError("another purge goes first");
  activity_ = activity;
  return options_.clock.Now() - polled_at_ > kPurgeLease
             ? absl::CancelledError("the command that asked for it has gone")
             : absl::OkStatus();
}

}  // namespace paramo
