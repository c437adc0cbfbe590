#include "tests/integration/cluster/harness.h"

#include <signal.h>

#include <algorithm>
#include <cstring>

#include "absl/strings/str_cat.h"
#include "common/base/resources.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/data.pb.h"
#include "tests/integration/cluster/settling.h"

namespace paramo::test {

// ---- Sections ---------------------------------------------------------------

v1::TableSpec CountingTable(const std::string& name, uint32_t dim) {
  v1::TableSpec spec;
  spec.set_name(name);
  spec.set_dim(dim);
  spec.mutable_rule()->set_name("sgd");
  (*spec.mutable_rule()->mutable_params())["lr"] = 1;
  return spec;
}

v1::Section SimpleSection(uint32_t table, const std::vector<uint64_t>& keys,
                          const std::vector<float>& values) {
  v1::Section section;
  section.set_table(table);
  section.set_keys(keys.data(), keys.size() * sizeof(uint64_t));
  if (!values.empty()) {
    section.set_values(values.data(), values.size() * sizeof(float));
  }
  return section;
}

std::vector<float> Floats(const std::string& values) {
  std::vector<float> floats(values.size() / sizeof(float));
  std::memcpy(floats.data(), values.data(), floats.size() * sizeof(float));
  return floats;
}

// ---- TestCluster ------------------------------------------------------------

std::vector<std::string> FailureFlags(absl::Duration timeout) {
  // Heartbeats are most of the processor time of an idle cluster.
  const bool is_long = timeout >= kLongFailureTimeout;
  return {"--failure-timeout",    absl::FormatDuration(timeout),
          "--heartbeat-interval", is_long ? "200ms" : "50ms",
          "--restart-grace",      "0s",
          "--worker-lease",       "3s"};
}

TestCluster::TestCluster(ClusterOptions options)
    : options_(std::move(options)),
      coordinator_{Daemon("paramo-coordinator", dir() + "/coordinator")} {
  StartCoordinator();
  for (int i = 0; i < servers(); ++i) {
    servers_.push_back({Daemon("paramo-server", data_dir(i))});
    LaunchServer(i);
  }
  for (Node& node : servers_) node.AwaitReady();
  Settle();
}

std::string TestCluster::data_dir(int server) const {
  return absl::StrCat(dir(), "/server-", server);
}

std::string TestCluster::log(int server) const {
  return servers_[server].daemon.ReadLog();
}

void TestCluster::Node::AwaitReady() {
  daemon.AwaitReady();
  peer = std::make_unique<Peer>(daemon.address());
}

void TestCluster::StartCoordinator() {
  const std::string& address = coordinator_port_.address();
  std::vector<std::string> args = FailureFlags(options_.failure_timeout);
  args.insert(args.end(),
              {"--listen=" + address, "--metrics-listen=127.0.0.1:0",
               "--data-dir=" + dir() + "/coordinator",
               "--balance-after=" + absl::FormatDuration(options_.balance_after),
               absl::StrCat("--servers=", servers()),
               absl::StrCat("--replicas=", options_.replicas),
               absl::StrCat("--shards=", options_.shards)});
  args.insert(args.end(), options_.coordinator_args.begin(),
              options_.coordinator_args.end());
  coordinator_.daemon.Start(std::move(args));
  coordinator_.AwaitReady();
}

void TestCluster::LaunchServer(int server) {
  std::vector<std::string> args = {
      "--listen=127.0.0.1:0", "--metrics-listen=127.0.0.1:0",
      "--coordinator=" + coordinator().address(),
      "--data-dir=" + data_dir(server)};
  // Gives every buffer its largest default size, whatever the machine,
  // unless a container's limit forbids it.
  const uint64_t limit = std::min(uint64_t{64} << 30, ContainerMemory());
  if (std::ranges::none_of(options_.server_args, [](const std::string& flag) {
        return flag.starts_with("--memory-limit=");
      })) {
    args.push_back("--memory-limit=" + std::to_string(limit));
  }
  args.insert(args.end(), options_.server_args.begin(),
              options_.server_args.end());
  servers_[server].daemon.Start(std::move(args));
}

void TestCluster::StartServer(int server) {
  LaunchServer(server);
  servers_[server].AwaitReady();
}

void TestCluster::Settle() {
  SettleOptions wanted = {.balances =
                              options_.balance_after > absl::ZeroDuration()};
  for (Node& node : servers_) wanted.servers += node.daemon.Running() ? 1 : 0;
  const absl::Status status = test::Settle(coordinator(), wanted);
  if (!status.ok()) {
    Die(absl::StrCat(status.message(), "; the coordinator's log:\n",
                     coordinator_.daemon.ReadLog()));
  }
}

std::unique_ptr<Cluster> TestCluster::Connect(std::string addresses) {
  ConnectOptions options;
  options.addresses =
      addresses.empty() ? coordinator().address() : std::move(addresses);
  auto cluster = Cluster::Connect(std::move(options));
  if (!cluster.ok()) Die(cluster.status().ToString());
  return *std::move(cluster);
}

void TestCluster::Signal(int server, int signal) {
  servers_[server].daemon.Signal(signal);
}

std::string TestCluster::StopServer(int server, int signal) {
  if (signal == SIGKILL && options_.failure_timeout == kLongFailureTimeout) {
    Die("a test that kills a server needs kShortFailureTimeout");
  }
  return servers_[server].daemon.Stop(signal);
}

std::string TestCluster::StopCoordinator(int signal) {
  return coordinator_.daemon.Stop(signal);
}

std::pair<uint64_t, uint64_t> TestCluster::Checksum(uint32_t table) const {
  std::pair<uint64_t, uint64_t> total = {0, 0};
  for (const Node& node : servers_) {
    auto sum = node.peer->Checksum(table);
    if (absl::IsNotFound(sum.status())) continue;  // it has just started
    if (!sum.ok()) Die(absl::StrCat("checksum: ", sum.status().message()));
    total.first += sum->rows();
    total.second += sum->sum();
  }
  return total;
}

uint64_t TestCluster::LsnSum() const {
  uint64_t sum = 0;
  for (const Node& node : servers_) {
    const v1::StatsReply stats = node.peer->Stats();
    for (const v1::ShardStats& shard : stats.shards()) sum += shard.lsn();
  }
  return sum;
}

}  // namespace paramo::test
