// Servers and workers as the coordinator sees them. They hold no parameters.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/build.h"
#include "common/transport/client/state_delta.h"
#include "common/transport/server/data_server.h"
#include "common/wire/reply.h"
#include "common/wire/request.h"
#include "tests/bench/coordinator/event_loop.h"

namespace paramo::bench {

// What the servers make of one watch message. All servers that receive the
// message share it, so that the driver's own work stays linear.
struct Decoded {
  using Cache = std::map<std::string, std::weak_ptr<const Decoded>>;

  Decoded(StateDecoder previous, const std::string& message)
      : decoder(std::move(previous)) {
    v1::ClusterState state;
    PARAMO_CHECK(decoder.Decode(message, state));
    version = state.version();
    state_bytes = state.ByteSizeLong();
    for (const v1::Shard& shard : state.shards()) {
      ++led[shard.primary()];
      if (!shard.fencing()) continue;
      v1::ReplicaReport report;
      report.set_kind(v1::ReplicaReport::FENCED);
      report.set_shard(shard.id());
      report.set_epoch(shard.epoch());
      for (const v1::Replica& replica : shard.in_sync()) {
        reports.emplace(replica.server(), report);
      }
    }
  }

  StateDecoder decoder;
  uint64_t version = 0;
  size_t state_bytes = 0;
  std::map<uint32_t, int> led;  // shards by primary; 0 = none
  std::multimap<uint32_t, v1::ReplicaReport> reports;  // by server
};

// Registers, sends heartbeats, applies states at once, and responds to probes
// and fences.
class SimulatedServer {
 public:
  // Servers must register one at a time, so that this one gets `id`.
  SimulatedServer(Connection::Network& network, Decoded::Cache& cache,
                  uint32_t id)
      : loop_(network.loop),
        cache_(cache),
        id_(id),
        connection_(network),
        port_(Listen(id)) {
    v1::RegisterServerRequest request;
    request.set_incarnation(id);
    request.set_address(absl::StrCat("127.0.0.1:", port_->port()));
    request.set_build(kBuild);
    request.set_zone(absl::StrCat("zone-", id % 3));
    connection_.Call<v1::RegisterServerReply>(
        "RegisterServer", request, [this](const auto& reply) {
          PARAMO_CHECK(reply.server_id() == id_);
          interval_ = absl::Milliseconds(reply.heartbeat_ms());
          BeatPeriodically();
        });
  }

  void Watch() {
    connection_.Watch([this](const std::string& message) {
      std::weak_ptr<const Decoded>& cached = cache_[message];
      if (auto known = cached.lock()) {
        state_ = std::move(known);
      } else {
        cached = state_ = std::make_shared<Decoded>(
            state_ ? state_->decoder : StateDecoder(), message);
      }
      Beat();
    });
  }
  void Crash() { port_.reset(); }

  bool registered() const { return interval_ > absl::ZeroDuration(); }
  const Decoded* state() const { return state_.get(); }

 private:
  static std::unique_ptr<DataServer> Listen(uint32_t id) {
    DataServer::Options options;
    options.listen = {"127.0.0.1:0"};
    options.threads = 1;
    options.handler = [id](std::unique_ptr<IncomingCall> call) {
      wire::Hello hello;
      hello.server_incarnation = hello.server_id = id;
      call->Reply(wire::WriteReply(wire::PeekId(call->request()), 0,
                                   wire::Reason::kNone, 0, "",
                                   call->first() ? &hello : nullptr));
    };
    return DataServer::Start(std::move(options)).value();
  }

  void BeatPeriodically() {
    Beat();
    loop_.After(interval_, [this] { BeatPeriodically(); });
  }

  // Like a real server, it has one heartbeat in flight at most.
  void Beat() {
    if (port_ == nullptr || ++beats_due_ > 1) return;
    v1::HeartbeatRequest request;
    request.set_server_id(id_);
    request.set_incarnation(id_);
    if (state_ != nullptr) {
      request.set_applied_version(state_->version);
      for (auto [it, end] = state_->reports.equal_range(id_); it != end; ++it) {
        *request.add_replicas() = it->second;
      }
    }
    connection_.Call<v1::HeartbeatReply>("Heartbeat", request,
                                         [this](const auto&) {
                                           if (std::exchange(beats_due_, 0) > 1)
                                             Beat();
                                         });
  }

  EventLoop& loop_;
  Decoded::Cache& cache_;
  const uint32_t id_;
  Connection connection_;
  std::unique_ptr<DataServer> port_;  // null after the crash
  std::shared_ptr<const Decoded> state_;
  absl::Duration interval_;
  int beats_due_ = 0;
};

// A member of a bsp job that waits for its peers. It watches the state, as a
// client does, but discards it.
class SimulatedWorker {
 public:
  SimulatedWorker(Connection::Network& network, absl::Duration interval)
      : loop_(network.loop), interval_(interval), connection_(network) {
    connection_.Watch([this](const std::string&) { busy_ = false; });
  }

  // Each of these makes the worker busy until the response has arrived.
  void Join(const std::string& job) {
    v1::JoinJobRequest request;
    request.set_job(job);
    calling_ = true;
    connection_.Call<v1::JoinJobReply>(
        "JoinJob", request, [this](const auto& reply) {
          member_ = reply;
          calling_ = false;
          loop_.After(interval_ * reply.worker() / reply.spec().workers(),
                      [this] { Beat(); });
        });
  }
  void Lease() {
    auto request = AsMember<v1::LeaseDataRequest>();
    request.set_want(2);
    calling_ = true;
    connection_.Call<v1::LeaseDataReply>(
        "LeaseData", request, [this](const auto& reply) {
          PARAMO_CHECK(reply.leases_size() == 2);
          calling_ = false;
        });
  }
  void Barrier() {
    auto request = AsMember<v1::BarrierRequest>();
    request.set_name("bench");
    calling_ = true;
    connection_.Call<v1::BarrierReply>(
        "Barrier", request, [this](const auto&) { calling_ = false; });
  }
  void ExpectState() { busy_ = true; }

  bool busy() const { return busy_ || calling_; }

 private:
  template <typename Request>
  Request AsMember() const {
    Request request;
    request.set_job(member_.job());
    request.set_worker(member_.worker());
    request.set_session(member_.session());
    return request;
  }

  void Beat() {
    auto request = AsMember<v1::WorkerHeartbeatRequest>();
    request.set_omit_live_workers(true);
    request.set_awaited_clock(1);
    connection_.Call<v1::WorkerHeartbeatReply>(
        "WorkerHeartbeat", request,
        [this](const auto&) { loop_.After(interval_, [this] { Beat(); }); });
  }

  EventLoop& loop_;
  const absl::Duration interval_;
  Connection connection_;
  v1::JoinJobReply member_;
  bool busy_ = true;  // until the next state
  bool calling_ = false;
};

}  // namespace paramo::bench
