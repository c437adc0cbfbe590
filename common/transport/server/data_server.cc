#include "common/transport/server/data_server.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "common/base/check.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/transport/address.h"
#include "common/transport/grpc_time.h"
#include "common/transport/server/acceptor.h"
#include "common/transport/server/health.h"
#include "common/transport/server/listen.h"
#include "common/transport/server/loop_group_internal.h"
#include "common/transport/settings.h"

namespace paramo {
namespace {

// A server adds at most this many loops, which are enough for 1,024 connections
// at 8 for each loop. Further connections are spread evenly.
constexpr size_t kAddedLoopsMax = 128;

// Looking for closed connections takes about a millisecond for 8,192 of them.
constexpr absl::Duration kRecountPeriod = absl::Milliseconds(20);

constexpr char kEndedName[] = "paramo_streams_ended_total";
constexpr char kEndedHelp[] = "Streams that this side ended, by reason.";

}  // namespace

struct DataServer::Impl {
  explicit Impl(Options given)
      : options(std::move(given)), slots(options.threads) {}

  Options options;
  HandlerSlots slots;
  Health health;
  LiveCalls live;
  MetricsRegistry unseen;  // used when the options name none
  std::unique_ptr<StreamCounters> counters;
  std::unique_ptr<AccessControl> access;  // null without TLS
  std::atomic<size_t> stream_count{0};
  grpc::ResourceQuota receive_quota{"paramo"};
  std::optional<LoopContext> context;
  // The acceptor's thread owns these two while it runs.
  std::vector<std::unique_ptr<LoopGroup>> groups;
  absl::Duration recounted_at = -absl::InfiniteDuration();
  std::unique_ptr<Acceptor> acceptor;  // stops before the groups do

  absl::StatusOr<std::vector<int>> OpenPorts();
  absl::Status StartFirstGroup();
  LoopGroup& ChooseGroup();

  Mutex mu;
  bool stopped ABSL_GUARDED_BY(mu) = false;
};

StreamCounters::StreamCounters(MetricsRegistry& registry)
    : open(registry.AddGauge("paramo_streams", "Data streams open now.")),
      refused(
          registry.AddCounter(kEndedName, kEndedHelp, {{"reason", "refused"}})),
      unsent_bytes(registry.AddCounter(kEndedName, kEndedHelp,
                                       {{"reason", "unsent_bytes"}})),
      write_timeout(registry.AddCounter(kEndedName, kEndedHelp,
                                        {{"reason", "write_timeout"}})),
      damaged(registry.AddCounter(kEndedName, kEndedHelp,
                                  {{"reason", "damaged"}})) {}

DataServer::DataServer(std::unique_ptr<Impl> impl) : impl_(std::move(impl)) {}

DataServer::~DataServer() { Shutdown(); }

size_t DataServer::streams() const {
  return impl_->stream_count.load(std::memory_order_relaxed);
}

void DataServer::SetServing(bool serving) { impl_->health.SetServing(serving); }

absl::StatusOr<std::unique_ptr<DataServer>> DataServer::Start(Options options) {
  KeepGrpcInitialised();
  // gRPC registers a service with only one server.
  PARAMO_CHECK(options.connections_per_loop == 0 || options.services.empty());
  auto impl = std::make_unique<Impl>(std::move(options));
  impl->health.SetServing(impl->options.serving);
  PARAMO_ASSIGN_OR_RETURN(std::vector<int> ports, impl->OpenPorts());
  PARAMO_RETURN_IF_ERROR(impl->StartFirstGroup());
  auto server = std::unique_ptr<DataServer>(new DataServer(std::move(impl)));
  server->ports_ = std::move(ports);
  Impl* const started = server->impl_.get();
  PARAMO_RETURN_IF_ERROR(
      started->acceptor->Start(started->options.users, started->options.tls,
                               [started](int listener, int fd) {
                                 started->ChooseGroup().Adopt(listener, fd);
                               }));
  return server;
}

absl::StatusOr<std::vector<int>> DataServer::Impl::OpenPorts() {
  if (options.listen.empty())
    return absl::InvalidArgumentError("no address to listen on");
  std::vector<Listening> listening;
  std::vector<int> ports;
  for (const std::string& listen : options.listen) {
    PARAMO_ASSIGN_OR_RETURN(Address address, ParseAddress(listen));
    PARAMO_ASSIGN_OR_RETURN(Listening one, Listen(address, SocketOptions()));
    ports.push_back(one.port);
    listening.push_back(std::move(one));
  }
  MetricsRegistry& metrics =
      options.metrics != nullptr ? *options.metrics : unseen;
  counters = std::make_unique<StreamCounters>(metrics);
  if (options.tls != nullptr) {
    PARAMO_ASSIGN_OR_RETURN(access, AccessControl::Start(options.tls, metrics));
  }
  acceptor = std::make_unique<Acceptor>(
      std::move(listening), WithinDescriptors(options.connections), metrics);
  return ports;
}

absl::Status DataServer::Impl::StartFirstGroup() {
  options.side.push_back(health.Service());
  receive_quota.Resize(options.receive_bytes_max);
  context.emplace(LoopContext{
      .options = options,
      .live = live,
      .counters = *counters,
      .access = access.get(),
      .credentials = access == nullptr ? grpc::InsecureServerCredentials()
                                       : access->MakeServerCredentials(),
      .receive_quota = receive_quota,
      .stream_count = stream_count,
      .slots = slots});
  PARAMO_ASSIGN_OR_RETURN(auto first,
                          LoopGroup::Start(*context, options.threads,
                                           /*first_index=*/0));
  groups.push_back(std::move(first));
  return absl::OkStatus();
}

// Returns the first group with room, so that few connections share few threads.
LoopGroup& DataServer::Impl::ChooseGroup() {
  if (options.connections_per_loop == 0) return *groups.front();
  if (const absl::Duration now = SteadyClock().Now();
      now - recounted_at >= kRecountPeriod) {
    recounted_at = now;
    for (const auto& group : groups) group->ForgetClosed();
  }
  for (const auto& group : groups) {
    if (group->connections_per_loop() < options.connections_per_loop) {
      return *group;
    }
  }
  if (const size_t added = groups.size() - 1; added < kAddedLoopsMax) {
    auto group =
        LoopGroup::Start(*context, /*loops=*/1, options.threads + added);
    if (group.ok()) return *groups.emplace_back(*std::move(group));
  }
  return **std::ranges::min_element(groups, {},
                                    &LoopGroup::connections_per_loop);
}

void DataServer::Shutdown(absl::Duration grace) {
  {
    MutexLock lock(impl_->mu);
    if (std::exchange(impl_->stopped, true)) return;
  }
  // First, because gRPC forgets, unclosed, what it is handed once it stops.
  impl_->acceptor->Stop();
  impl_->health.Stop();
  // Cancels what is open after `grace`; then every outstanding operation comes
  // back, and only when the last call is gone may the queues go.
  const gpr_timespec deadline = GrpcDeadline(grace);
  for (const auto& group : impl_->groups) group->StopServing(deadline);
  impl_->live.WaitForNone();
  for (const auto& group : impl_->groups) group->Join();
}

}  // namespace paramo
