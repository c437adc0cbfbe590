#include "server/coordinator/dashboard/server_poller.h"

#include <grpcpp/grpcpp.h>

#include <deque>
#include <utility>

#include "absl/time/clock.h"
#include "common/clock/clock.h"
#include "common/health/server_traffic.h"
#include "common/health/table_use.h"
#include "common/transport/grpc_time.h"
#include "common/transport/settings.h"
#include "paramo/v1/admin.grpc.pb.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kFiguresTimeout = absl::Seconds(2);
constexpr absl::Duration kFiguresFresh = absl::Milliseconds(900);
// Older figures are not worth showing while a poll runs.
constexpr absl::Duration kFiguresUsable = absl::Seconds(5);

struct StatsCall {
  uint32_t server = 0;
  std::string address;
  grpc::ClientContext context;
  grpc::Status status;
  v1::StatsReply reply;
  std::unique_ptr<grpc::ClientAsyncResponseReader<v1::StatsReply>> reader;
};

void AddFigures(const StatsCall& call, const health::Process& process,
                v1::ServerFigures::Entry& entry) {
  entry.set_server(call.server);
  entry.set_uptime_seconds(call.reply.uptime_s());
  for (const v1::ShardStats& shard : call.reply.shards()) {
    entry.set_rows(entry.rows() + shard.rows());
  }
  for (const v1::Metric& metric : call.reply.metrics()) {
    if (!metric.labels().empty()) continue;
    (*entry.mutable_metrics())[metric.name()] = metric.value();
  }
  if (const std::optional<double> traffic = health::ComputeTraffic(process)) {
    (*entry.mutable_metrics())["traffic_bytes_per_second"] = *traffic;
  }
}

void AddTables(const v1::ClusterState& state,
               const std::vector<health::Process>& processes,
               v1::ServerFigures& figures) {
  for (const v1::Table& table : state.tables()) {
    const health::TableUse use = health::SumTableUse(table.id(), processes);
    v1::ServerFigures::Table& entry = *figures.add_tables();
    entry.set_id(table.id());
    entry.set_rows(use.resident_rows + use.evicted_rows);
    entry.set_evicted_rows(use.evicted_rows);
    entry.set_memory_bytes(use.memory_bytes);
    if (use.hit_rate) entry.set_hit_rate(*use.hit_rate);
  }
}

}  // namespace

struct ServerPoller::Sample {
  v1::ServerFigures figures;
  std::vector<health::Process> processes;
};

ServerPoller::ServerPoller(tls::CredentialsPtr tls) : tls_(std::move(tls)) {}
ServerPoller::~ServerPoller() = default;

v1::ServerFigures ServerPoller::FetchFigures(const v1::ClusterState& state) {
  return Fetch(state)->figures;
}

std::vector<health::Process> ServerPoller::FetchProcesses(
    const v1::ClusterState& state) {
  return Fetch(state)->processes;
}

std::shared_ptr<const ServerPoller::Sample> ServerPoller::Fetch(
    const v1::ClusterState& state) {
  const SteadyClock clock;
  {
    MutexLock lock(mu_);
    while (next_poll_ == absl::InfiniteDuration() &&
           clock.Now() > polled_at_ + kFiguresUsable) {
      polled_.Wait(mu_);
    }
    if (clock.Now() < next_poll_) return latest_;
    next_poll_ = absl::InfiniteDuration();
  }
  auto sample = std::make_shared<const Sample>(Poll(state));
  MutexLock lock(mu_);
  polled_at_ = clock.Now();
  next_poll_ = polled_at_ + kFiguresFresh;
  latest_ = sample;
  polled_.NotifyAll();
  return sample;
}

ServerPoller::Sample ServerPoller::Poll(const v1::ClusterState& state) {
  const absl::Time now = absl::Now();
  const gpr_timespec deadline = GrpcDeadline(kFiguresTimeout);
  auto previous = std::exchange(channels_, {});
  grpc::CompletionQueue queue;
  std::deque<StatsCall> calls;
  for (const v1::Server& server : state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP) continue;
    std::shared_ptr<grpc::Channel>& channel = channels_[server.address()];
    channel = previous[server.address()];
    if (!channel) channel = MakeControlChannel(server.address(), tls_);
    StatsCall& call = calls.emplace_back();
    call.server = server.id();
    call.address = server.address();
    call.context.set_deadline(deadline);
    call.reader =
        v1::Admin::Stub(channel).AsyncStats(&call.context, {}, &queue);
    call.reader->Finish(&call.reply, &call.status, &call);
  }
  v1::ServerFigures figures;
  figures.set_time(absl::ToDoubleSeconds(now - absl::UnixEpoch()));
  void* tag = nullptr;
  bool ok = false;
  for (size_t open = calls.size(); open > 0 && queue.Next(&tag, &ok); --open) {
    const StatsCall& call = *static_cast<StatsCall*>(tag);
    // A new channel resolves the name again and uses the current certificate.
    if (!call.status.ok()) channels_.erase(call.address);
  }
  std::vector<health::Process> processes;
  for (const StatsCall& call : calls) {
    processes.push_back(health::ProcessFromStats(health::Process::kServer,
                                                 call.address, call.reply));
    processes.back().status = {
        static_cast<absl::StatusCode>(call.status.error_code()),
        call.status.error_message()};
    if (!call.status.ok()) continue;
    AddFigures(call, processes.back(), *figures.add_servers());
  }
  AddTables(state, processes, figures);
  return {std::move(figures), std::move(processes)};
}

}  // namespace paramo
