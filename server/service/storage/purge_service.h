// Service Purger of admin.proto.
#pragma once

#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/transport/server/live_calls.h"
#include "common/transport/server/side_call.h"
#include "server/service/storage/server_storage.h"

namespace paramo {
namespace v1 {
class PurgeReply;
class PurgeRequest;
}  // namespace v1

// Runs one purge at a time on a thread of its own, and keeps the last results.
//
// Life: destroyed after the gRPC server stops and before the storage closes;
// that cancels the purge. Threads: any.
class PurgeService {
 public:
  struct Options {
    ServerStorage& storage;
    std::string data_dir;
    const Clock& clock;
    // Called on the purge's thread, before its first step.
    std::function<void(TableId)> on_begin;
  };

  explicit PurgeService(Options options) : options_(std::move(options)) {}
  ~PurgeService();

  SideService Service();

  // As Purger.Purge, for a purge that no operator has asked for. It deletes no
  // copy of a shard, and makes way for any other purge.
  absl::Status PollUnattended(const v1::PurgeRequest& request,
                              v1::PurgeReply& reply);

 private:
  struct Outcome {
    uint64_t id = 0;
    absl::StatusOr<std::vector<std::string>> kept_paths;
  };

  absl::Status Poll(const v1::PurgeRequest& request, v1::PurgeReply& reply);
  absl::Status Advance(const v1::PurgeRequest& request, bool is_unattended,
                       v1::PurgeReply& reply);
  void Work(const v1::PurgeRequest& request, bool is_unattended);
  absl::Status Report(const std::string& activity);

  const Options options_;
  LiveCalls calls_;
  std::atomic<bool> stopping_{false};  // relaxed: the purge only polls it

  Mutex mu_;
  uint64_t running_ ABSL_GUARDED_BY(mu_) = 0;        // the id; 0: none
  bool is_unattended_ ABSL_GUARDED_BY(mu_) = false;  // the running purge
  bool must_yield_ ABSL_GUARDED_BY(mu_) = false;     // likewise
  std::string activity_ ABSL_GUARDED_BY(mu_);
  absl::Duration polled_at_ ABSL_GUARDED_BY(mu_);
  std::deque<Outcome> outcomes_ ABSL_GUARDED_BY(mu_);  // oldest first
  // Replaced under mu_ while running_ is 0. Last, so that it is joined first.
  std::jthread thread_;
};

}  // namespace paramo
