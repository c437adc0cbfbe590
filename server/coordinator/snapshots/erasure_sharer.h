// Copies erasure logs from the cluster to the stores of their tables. The
// coordinator does that, because a client may not see those stores.
#pragma once

#include <atomic>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <thread>
#include <utility>

#include "absl/status/statusor.h"
#include "common/base/mutex.h"
#include "common/blob/interruptible_store.h"
#include "common/blob/store_locations.h"
#include "common/snapshot/erasures/store_survey.h"
#include "common/tls/identity.h"
#include "server/copy/own_cluster.h"

namespace paramo {
namespace v1 {
class PublishRestoreRequest;
class ShareErasuresReply;
class ShareErasuresRequest;
}  // namespace v1

class Core;

// Each copy has a thread, so a store that hangs delays no other. Nothing is
// stored; a client repeats its request at the next leader. Threads: any.
class ErasureSharer {
 public:
  explicit ErasureSharer(StoreLocations locations)
      : locations_(std::move(locations)) {}
  ~ErasureSharer() { Stop(); }

  // Call it before the first term.
  void SetCluster(OwnCluster cluster);
  // Makes the present and later copies fail soon.
  void Stop();

  // Implements Snapshots.ShareErasures on the coordinator's loop. Does not
  // block.
  absl::Status Poll(Core& core, const v1::ShareErasuresRequest& request,
                    v1::ShareErasuresReply& reply);

  // Lists the store that a load has read, on the coordinator's loop.
  // Errors: INVALID_ARGUMENT
  static absl::Status NoteSource(Core& core,
                                 const v1::PublishRestoreRequest& request);

  // Blocks. Errors: those of CopyOwnErasures
  absl::Status Copy(const std::string& log, erasure::StoreRuns& store);

 private:
  struct Task {
    uint64_t count = 0;  // of the log's erasures when the copy started
    bool is_running = false;
    absl::StatusOr<bool> copied;  // false if the store needs no such log
    std::jthread thread;
  };

  // With `survey`, it first looks for the log's tables in the store.
  absl::StatusOr<bool> CopyTo(const std::string& url, const std::string& log,
                              std::optional<erasure::Survey> survey);

  const StoreLocations locations_;
  const StoreInterrupter interrupter_;
  std::atomic<bool> stopping_{false};  // relaxed: the copies only poll it

  Mutex mu_;
  OwnCluster cluster_ ABSL_GUARDED_BY(mu_);
  // By log and URL. Last, so that the threads are joined first.
  std::map<std::pair<std::string, std::string>, Task> tasks_
      ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
