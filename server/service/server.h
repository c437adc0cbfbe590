// One parameter server: the composition root that puts the data path together.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/limits.h"
#include "common/tls/credentials_ptr.h"
#include "common/transport/server/allowed_users.h"
#include "server/service/control/restart.h"

namespace paramo {

struct ServerOptions {
  std::string listen = "127.0.0.1:0";
  std::string advertise;  // host:port told to others; empty: derived
  std::string metrics_listen = "127.0.0.1:0";
  std::string data_dir;
  std::string name;     // outlives the data directory; may be empty
  std::string zone;     // may be empty
  std::string host_id;  // likewise
  std::vector<std::string> coordinators;
  // In this group 0 stands for a value derived from the available CPUs and
  // memory (derived_sizes.h).
  int threads = 0;  // completion queues, and so the strands' parallelism
  uint64_t memory_limit = 0;  // bytes
  size_t held_bytes_max = 0;
  size_t reply_bytes_max = 0;
  size_t log_buffer_bytes = 0;
  size_t log_segment_bytes = 0;
  size_t receive_bytes_max = 0;

  size_t connections_per_peer_max = kConnectionsPerPeerMax;
  bool shm = true;          // with clients of this user on this machine
  uint64_t disk_limit = 0;  // bytes in data_dir; 0: no limit
  uint64_t spill_bytes = kSpillBytesDefault;  // 0: no such file
  absl::Duration flush_interval = absl::Seconds(10);
  bool flush_interval_is_fixed = false;  // also for tables that take longer
  absl::Duration scrub_interval = absl::Hours(24);  // 0: no scrub
  bool direct_reads = false;
  absl::Duration replay_time = absl::Seconds(30);
  uint64_t flush_log_bytes = 0;  // 0: see LogBudget
  absl::Duration register_timeout = absl::Seconds(30);
  // Polled during registration; if true, Start returns CANCELLED. May be null.
  std::function<bool()> cancelled;
  bool reflection = false;
  tls::CredentialsPtr tls;
  AllowedUsers users;                           // without TLS
  std::vector<std::string> snapshot_locations;  // empty: any
  bool keep_log = false;  // never cut: whole logs, for proofs
};

// A cause for `on_fatal` that a new Server on the same options repairs.
absl::Status RestartError(absl::string_view message);
bool IsRestartError(const absl::Status& status);

// Life: Start returns it serving; Stop, once, ends it in order. Threads: the
// caller's one.
class Server {
 public:
  // Starts, registers, and begins to follow the cluster state. `on_fatal` is
  // called once, from any thread, when the server cannot go on (a damaged
  // store, a cluster state that it cannot serve): stop it then.
  static absl::StatusOr<std::unique_ptr<Server>> Start(
      ServerOptions options, std::function<void(absl::Status)> on_fatal);
  ~Server();

  std::string address() const;          // host:port of the data plane
  std::string metrics_address() const;  // host:port of the Prometheus page

  // Blocks until the first cluster state is in force here, or `timeout`.
  bool WaitUntilReady(absl::Duration timeout);

  // Precedes Stop in a planned shutdown. Keeps serving until other replicas
  // have taken over, for at most `timeout`, or a fifth of it without a
  // coordinator. `await` is polled for the absent servers that are worth
  // waiting for where no other replica can take over.
  void HandOver(absl::Duration timeout, const std::function<Await()>& await);

  // Refuses new work, answers what waits, stores every row, marks the data
  // directory clean.
  // Errors: of the store; the directory is then not marked clean
  absl::Status Stop();

 private:
  struct Parts;
  explicit Server(std::unique_ptr<Parts> parts);

  std::unique_ptr<Parts> parts_;
};

}  // namespace paramo
