// Step 1 of the data path: a received Request becomes section tasks on shards,
// or a refusal. Decodes a view, never copies the payload; checks what concerns
// the request as a whole; admits it against the memory budget.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/mem/budget.h"
#include "common/mem/pool.h"
#include "common/metrics/metrics.h"
#include "common/tls/denial_log.h"
#include "common/transport/server/incoming_call.h"
#include "common/wire/request.h"
#include "server/service/requests/push_pacer.h"
#include "server/service/requests/queue_age.h"
#include "server/service/requests/request.h"
#include "server/service/requests/session_queues.h"
#include "server/service/startup/startup_progress.h"
#include "server/shard/cluster_view.h"
#include "server/shard/counters.h"

namespace paramo {

class MemoryGovernor;

class Helpers;
class QuotaPacer;
class Shard;

// Who this server is, once the coordinator has told.
struct ServerIdentity {
  uint64_t cluster_id = 0;
  uint64_t cluster_incarnation = 0;
  uint32_t server_id = 0;
  uint64_t incarnation = 0;
};

// Owned by the server. Threads: any.
class DataService {
 public:
  // `held` bounds received bytes, `replies` the blocks of answers. `helpers`
  // lend a hand with large requests; null: nobody does.
  DataService(const Clock& clock, Budget& held, Budget& replies,
              MetricsRegistry& metrics, ShardCounters& counters,
              Helpers* helpers = nullptr);

  // The handler of the transport. Never blocks.
  void Handle(std::unique_ptr<IncomingCall> call);

  // Called by the server as it learns who it is, what shards there are (index
  // = shard id; they outlive the service) and what the cluster looks like.
  void SetIdentity(const ServerIdentity& identity);
  // Told with every Hello. Before the first request.
  void OfferShm(std::string directory, uint64_t token);
  // Explains refusals until the first view. Before the first request;
  // `startup` outlives the service.
  void SetStartup(const StartupProgress& startup) { startup_ = &startup; }
  // Before the first request; `pacer` is stopped before the service ends.
  void SetPacer(PushPacer& pacer) { pacer_ = &pacer; }
  // Likewise.
  void SetQuotaPacer(QuotaPacer& pacer) { quota_pacer_ = &pacer; }
  // Before the first request; `memory` outlives the service.
  void SetMemory(MemoryGovernor& memory) { memory_ = &memory; }
  // Before the first request; `health` outlives the service.
  void SetHealth(RequestHealth& health) { health_ = &health; }
  void SetView(std::shared_ptr<const ClusterView> view,
               std::vector<Shard*> shards);
  std::shared_ptr<const ClusterView> view() const;

  // Requests being worked on.
  size_t in_flight() const;

  // Grows with every request that has sections, when it begins and when it
  // ends.
  uint64_t progress() const {
    return progress_.load(std::memory_order_relaxed);
  }

 private:
  // What routing a request needs, read once per request.
  struct Routing {
    ServerIdentity identity;
    std::shared_ptr<const ClusterView> view;
    std::shared_ptr<const std::vector<Shard*>> shards;
    uint64_t version() const { return view == nullptr ? 0 : view->version; }
  };

  void AnswerHello(IncomingCall& call, const wire::RequestView& request,
                   const Routing& routing);
  absl::Status CheckRequest(const IncomingCall& call,
                            const wire::RequestView& request,
                            const Routing& routing, wire::Reason& reason) const;
  bool AwaitsQuota(const std::shared_ptr<ServedRequest>& served,
                   const Routing& routing, size_t answer);
  void AdmitAndRun(std::shared_ptr<ServedRequest> served,
                   const Routing& routing, size_t answer);
  absl::Status Admit(const wire::RequestView& request, size_t answer,
                     RequestData& data, BudgetCharge& reply_charge,
                     wire::Reason& reason);
  void Dispatch(std::shared_ptr<ServedRequest> served, const Routing& routing,
                std::shared_ptr<RequestData> data, absl::Duration paced = {});
  bool MayBegin(const ServedRequest& served, SectionTask& section);
  void RefuseAll(IncomingCall& call, uint64_t id, uint64_t version,
                 wire::Reason reason, const absl::Status& status);
  void SendRefusal(IncomingCall& call, uint64_t id, uint64_t version,
                   wire::Reason reason, const absl::Status& status);
  Routing CurrentRouting() const;
  absl::Status StillStarting() const;

  // Fixed before the first request.
  std::string shm_directory_;
  uint64_t shm_token_ = 0;
  const StartupProgress* startup_ = nullptr;
  PushPacer* pacer_ = nullptr;
  QuotaPacer* quota_pacer_ = nullptr;
  MemoryGovernor* memory_ = nullptr;
  RequestHealth* health_ = nullptr;

  // Fixed at construction.
  const Clock& clock_;
  Budget& held_;
  Budget& replies_;
  ShardCounters& counters_;
  Helpers* const helpers_;
  Counter& requests_;
  Counter& received_bytes_;
  Counter& sent_bytes_;
  Counter& fallback_;  // requests that needed the generated parser
  Gauge& in_flight_;
  Histogram& latency_;

  Pool<ServedRequest> kept_requests_;
  Pool<RequestData> kept_data_;
  tls::DenialLog denials_;
  QueueAge queue_age_;
  SessionQueues paced_{helpers_};
  std::atomic<uint64_t> progress_{0};  // relaxed: a number on its own

  mutable Mutex mu_;
  Routing routing_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
