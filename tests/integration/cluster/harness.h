// A coordinator and servers as real processes on loopback ports that the kernel
// chooses, and their services through generated code.
#pragma once

#include <sys/types.h>

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/cli/local/reserved_port.h"
#include "paramo/cluster.h"
#include "tests/hang_limit.h"
#include "tests/kit/daemon.h"
#include "tests/kit/files.h"
#include "tests/kit/program.h"
#include "tests/kit/wait.h"

namespace paramo::v1 {
class AlterTableRequest;
class ChecksumReply;
class ClusterState;
class JobSpec;
class OpenSessionReply;
class Reply;
class Request;
class Section;
class StatsReply;
class Table;
class TableSpec;
}  // namespace paramo::v1

namespace paramo::test {

// ---- Services ---------------------------------------------------------------

// The services of one address, as a client made from the .proto files alone
// sees them. Calls have 10 s where none is given. Threads: any.
class Peer {
 public:
  explicit Peer(std::string address);
  ~Peer();
  const std::string& address() const { return address_; }

  absl::StatusOr<v1::Reply> Push(const v1::Request& request) const;
  absl::StatusOr<v1::Reply> Pull(const v1::Request& request) const;
  absl::StatusOr<v1::Reply> PushPull(const v1::Request& request) const;
  // Any bytes to any method: "/paramo.v1.Data/Push".
  absl::StatusOr<std::string> Raw(const std::string& method,
                                  const std::string& bytes) const;
  // The answer to one request at a time on one stream, and how it ended.
  std::pair<std::vector<v1::Reply>, absl::Status> Stream(
      const std::vector<v1::Request>& requests) const;

  v1::StatsReply Stats() const;
  // Value of a metric, summed over its labels, or of `labels` only.
  double Metric(const std::string& name, const std::string& labels = "") const;
  // paramo_refused_total{reason="..."}
  double Refused(const std::string& reason) const;
  absl::StatusOr<v1::ChecksumReply> Checksum(uint32_t table) const;

  // Served by the coordinator and by every server.
  absl::StatusOr<v1::ClusterState> State() const;

  // The coordinator's.
  absl::StatusOr<v1::Table> CreateTable(const v1::TableSpec& spec) const;
  absl::StatusOr<v1::Table> AlterTable(
      const v1::AlterTableRequest& request) const;
  absl::Status DropTable(const std::string& name) const;
  absl::StatusOr<v1::OpenSessionReply> OpenSession() const;
  absl::Status CreateJob(const v1::JobSpec& spec) const;

 private:
  struct Stubs;
  const std::string address_;
  std::unique_ptr<Stubs> stubs_;
};

// A sparse sgd table with lr 1 that starts at zero: after pushes of whole
// numbers every value is minus their sum, exactly.
v1::TableSpec CountingTable(const std::string& name, uint32_t dim);

// The least section that a simple client sends.
v1::Section SimpleSection(uint32_t table, const std::vector<uint64_t>& keys,
                          const std::vector<float>& values = {});
std::vector<float> Floats(const std::string& values);

// ---- Clusters ---------------------------------------------------------------

// A coordinator learns of a killed or frozen server only through its failure
// timeout, and until then it refuses that server's next registration. Tests of
// such faults need the short timeout. No busy machine reaches the long one.
inline constexpr absl::Duration kShortFailureTimeout = absl::Seconds(1);
inline constexpr absl::Duration kLongFailureTimeout = absl::Minutes(1);

// The coordinator's flags for a failure timeout, with frequent heartbeats, short
// leases and immediate repairs. To test a grace, also pass --crash-grace.
std::vector<std::string> FailureFlags(absl::Duration timeout);

struct ClusterOptions {
  int servers = 3;
  int replicas = 1;
  int shards = 64;
  absl::Duration failure_timeout = kLongFailureTimeout;
  std::vector<std::string> server_args = {};
  std::vector<std::string> coordinator_args = {};
  // The coordinator's flag of that name. By default, the balancer is off.
  absl::Duration balance_after = absl::ZeroDuration();
};

// Returns from construction when the cluster has settled; ends the test with
// logs when that fails. Threads: one.
class TestCluster {
 public:
  explicit TestCluster(ClusterOptions options = {});
  TestCluster(const TestCluster&) = delete;

  const std::string& dir() const { return dir_.path(); }
  int servers() const { return options_.servers; }
  std::string data_dir(int server) const;
  std::string log(int server) const;  // what server `server` wrote so far

  const Peer& coordinator() const { return *coordinator_.peer; }
  const Peer& server(int server) const { return *servers_[server].peer; }
  pid_t pid(int server) const { return servers_[server].daemon.pid(); }
  bool Running(int server) { return servers_[server].daemon.Running(); }

  // Connects to `addresses`, or to the coordinator; ends the test if it cannot.
  std::unique_ptr<Cluster> Connect(std::string addresses = "");

  // Sends the signal; returns the outcome when the process has ended.
  std::string StopServer(int server, int signal);
  std::string StopCoordinator(int signal);
  // Returns from SIGSTOP when the server stands still.
  void Signal(int server, int signal);
  // The same data directory; a server gets another port, the coordinator the
  // same one. Return when it is ready.
  void StartServer(int server);
  void StartCoordinator();
  // Waits as in settling.h, with exactly the running servers up. A frozen server
  // prevents that. Ends the test with the coordinator's log if the wait fails.
  void Settle();

  // Sums over all servers: rows, and the checksum of protocols.
  std::pair<uint64_t, uint64_t> Checksum(uint32_t table) const;
  // Sum of the lsn of every shard: every change of anything makes it grow.
  uint64_t LsnSum() const;

 private:
  struct Node {
    Daemon daemon;
    std::unique_ptr<Peer> peer = nullptr;

    void AwaitReady();
  };
  void LaunchServer(int server);

  const ClusterOptions options_;
  TempDir dir_;
  const cli::ReservedPort coordinator_port_ = cli::ReservedPort::Make().value();
  Node coordinator_;
  std::vector<Node> servers_;
};

}  // namespace paramo::test
