#include "client/core/control/reach_reporter.h"

#include <algorithm>
#include <utility>

#include "client/core/control/control.h"
#include "client/core/control/view.h"
#include "common/clock/deadline.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::client {
namespace {

// Between two rounds of probes and reports. An ordinary failover takes less.
constexpr absl::Duration kReachPeriod = absl::Seconds(1);
// For a probe, and for the coordinator to take a report.
constexpr absl::Duration kReachTimeout = absl::Seconds(2);
// A stream that passes no request fails every 4 s.
constexpr absl::Duration kFailureGapMax = absl::Seconds(5);

}  // namespace

void MissedServers::NoteFailure(std::string_view address, absl::Duration now) {
  auto found = servers_.find(address);
  if (found == servers_.end()) {
    found = servers_.emplace(address, Failures{now, now, now}).first;
  }
  found->second = {found->second.first, now, now};
}

void MissedServers::NoteResponse(std::string_view address) {
  const auto found = servers_.find(address);
  if (found != servers_.end()) servers_.erase(found);
}

void MissedServers::NoteProbe(std::string_view address, bool answered,
                              absl::Duration now, absl::Duration slack) {
  const auto found = servers_.find(address);
  if (found == servers_.end()) return;
  Failures& failures = found->second;
  if (!answered) {
    failures.last = now;
    failures.is_new = true;
  } else if (now - failures.last_of_request > kFailureGapMax + slack) {
    servers_.erase(found);
  }
}

std::vector<std::string> MissedServers::ListAddresses() const {
  std::vector<std::string> addresses;
  addresses.reserve(servers_.size());
  for (const auto& [address, failures] : servers_) addresses.push_back(address);
  return addresses;
}

std::map<std::string, absl::Duration> MissedServers::TakeWaits() {
  std::map<std::string, absl::Duration> waits;
  for (auto& [address, failures] : servers_) {
    if (std::exchange(failures.is_new, false)) {
      waits[address] = failures.last - failures.first;
    }
  }
  return waits;
}

ReachReporter::ReachReporter(Control& control, View& view, const Clock& clock,
                             Probe probe)
    : control_(control), view_(view), clock_(clock), probe_(std::move(probe)) {}

void ReachReporter::NoteFailure(std::string_view address) {
  MutexLock lock(mu_);
  if (stopping_) return;
  missed_.NoteFailure(address, clock_.Now());
  if (has_missed_.exchange(true, std::memory_order_relaxed)) return;
  if (!thread_.joinable()) thread_ = std::thread([this] { Run(); });
  wake_.NotifyAll();
}

void ReachReporter::NoteResponse(std::string_view address) {
  if (!has_missed_.load(std::memory_order_relaxed)) return;
  MutexLock lock(mu_);
  missed_.NoteResponse(address);
}

void ReachReporter::Stop() {
  std::thread thread;
  {
    MutexLock lock(mu_);
    stopping_ = true;
    thread = std::move(thread_);
    wake_.NotifyAll();
  }
  if (thread.joinable()) thread.join();
}

void ReachReporter::Run() {
  while (WaitForTurn()) ProbeAndReport();
}

// Returns false when it is time to stop.
bool ReachReporter::WaitForTurn() {
  MutexLock lock(mu_);
  while (!stopping_ && missed_.empty()) {
    has_missed_.store(false, std::memory_order_relaxed);
    wake_.Wait(mu_);
  }
  const Deadline turn(clock_, kReachPeriod);
  while (!stopping_ && turn.Wait(wake_, mu_)) continue;
  return !stopping_;
}

void ReachReporter::ProbeAndReport() {
  std::map<std::string, uint32_t> up;  // ids by address
  view_.ReadState([&](const v1::ClusterState& state) {
    for (const v1::Server& server : state.servers()) {
      if (server.status() == v1::SERVER_STATUS_UP && !server.out_of_reach()) {
        up[server.address()] = server.id();
      }
    }
  });
  std::vector<std::string> addresses;
  std::map<std::string, absl::Duration> waits;
  {
    MutexLock lock(mu_);
    // The coordinator already knows about the servers that are not up.
    for (const std::string& address : missed_.ListAddresses()) {
      if (!up.contains(address)) missed_.NoteResponse(address);
    }
    addresses = missed_.ListAddresses();
    waits = missed_.TakeWaits();
  }
  for (const std::string& address : addresses) {
    probe_(address, kReachTimeout + control_.slack(),
           [this, address](bool answered) {
             MutexLock lock(mu_);
             missed_.NoteProbe(address, answered, clock_.Now(),
                               control_.slack());
           });
  }
  if (waits.empty()) return;
  v1::ReportUnreachableRequest request;
  for (const auto& [address, waited] : waits) {
    v1::ServerWait& wait = *request.add_servers();
    wait.set_server(up.at(address));
    wait.set_waited_ms(static_cast<uint32_t>(
        absl::ToInt64Milliseconds(std::min(waited, absl::Hours(24)))));
  }
  // The next round reports again.
  control_.ReportUnreachable(request, kReachTimeout).IgnoreError();
}

}  // namespace paramo::client
