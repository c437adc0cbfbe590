// Sends the keys of coming batches to all replicas; see Cluster::Announce.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/container/flat_hash_set.h"
#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/core/control/control.h"
#include "client/core/control/view.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "paramo/cluster.h"

namespace paramo {

class ClientLoop;

namespace v1 {
class AnnounceRequest;
}  // namespace v1

namespace client {

// Nothing is retried. A table without evicted rows, and a server that has
// failed, get one announcement a second. Threads: any.
class Announcer {
 public:
  Announcer(Control& control, View& view, ClientLoop& loop, const Clock& clock);
  // Cancels the calls in progress and waits for them.
  ~Announcer();

  void Announce(std::span<const AnnouncedKeys> parts, uint32_t keep);
  bool Helps();

 private:
  struct Rpc;
  // All times are of clock_.
  struct TableState {
    absl::Duration evicted_until = -absl::InfiniteDuration();
    absl::Duration skipped_until = -absl::InfiniteDuration();
  };
  struct ServerState {
    absl::flat_hash_set<Rpc*> calls;
    absl::Status last;  // not yet reported to the channel
    absl::Duration skipped_until = -absl::InfiniteDuration();
  };

  // The shards of each server that can take a call now, by address.
  std::map<std::string, std::vector<ShardId>> ListReceivers();
  void Send(const std::string& address, const v1::AnnounceRequest& request);
  void Finish(Rpc& call);

  Control& control_;
  View& view_;
  ClientLoop& loop_;
  const Clock& clock_;
  const uint64_t sender_;

  Mutex mu_;
  CondVar finished_;
  uint64_t sequence_ ABSL_GUARDED_BY(mu_) = 0;
  absl::Duration helps_until_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
  absl::flat_hash_map<TableId, TableState> tables_ ABSL_GUARDED_BY(mu_);
  std::map<std::string, ServerState> servers_ ABSL_GUARDED_BY(mu_);
};

}  // namespace client
}  // namespace paramo
