// A whole cluster on this machine: a coordinator and servers as child
// processes on loopback ports.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/cli/interrupt.h"
#include "client/cli/local/janitor.h"
#include "client/cli/local/process.h"
#include "client/cli/local/reserved_port.h"
#include "client/cli/output.h"
#include "common/tls/credentials_ptr.h"
#include "common/transport/server/allowed_users.h"

namespace paramo::cli {

struct LocalClusterOptions {
  uint32_t servers = 3;
  uint32_t replicas = 0;  // 0: two, or one on one server
  // 0: as many as `dir` has, or 8 for each server of a new one: enough for even
  // shares. A request has a section for each shard that it touches, and one
  // machine has too few cores to gain from more.
  uint32_t shards = 0;
  // Keeps data and logs here; empty: in the workplace, gone at the end.
  std::string dir;
  uint16_t port = 0;   // of the coordinator; 0: the kernel chooses
  bool tls = false;    // issues certificates into certs/ of that directory
  AllowedUsers users;  // without TLS
  std::string log_level = "info";
  absl::Duration failure_timeout;        // zero: by the number of servers
  std::vector<std::string> server_args;  // more flags, for every server
  // Bytes for each server. 0: $PARAMO_MEMORY_LIMIT, or a share of the machine.
  uint64_t memory_limit = 0;
  // Start waits without a limit, and says how to recover offline shards.
  bool awaits_operator = false;

  // INVALID_ARGUMENT unless `shards` is a power of two, or 0, and there is a
  // server for each replica.
  absl::Status Check() const;
  uint32_t Replicas() const;  // of every shard
  // Servers that take longer to stop are killed: data that nobody keeps is
  // worth no waiting.
  absl::Duration StopGrace() const;
};

// Threads: one.
class LocalCluster {
 public:
  // Returns once every server is up and every shard is served. Borrows both.
  // Errors: CANCELLED            interrupted
  //         FAILED_PRECONDITION  a process ended, with the tail of its log; a
  //                              shard needs an operator, with the remedy
  //         DEADLINE_EXCEEDED    not ready in time, with the tail of a log
  static absl::StatusOr<std::unique_ptr<LocalCluster>> Start(
      const LocalClusterOptions& options, Workplace& workplace,
      Interrupt& interrupt);
  // Stops the servers, then the coordinator.
  ~LocalCluster();

  // host:port of the coordinator: what PARAMO_ADDRESS takes.
  const std::string& address() const { return members_.front().address; }
  std::string dashboard_url() const {
    return "http://" + dashboard_.address() + "/";
  }
  const std::string& dir() const { return dir_; }
  // An admin's credentials, and the TLS directory of `role`. Null and empty
  // without TLS.
  const tls::CredentialsPtr& tls() const { return tls_; }
  std::string TlsDir(const char* role) const;
  // process, pid, address, metrics, log
  Records Processes() const;
  std::vector<pid_t> Pids() const;
  // FAILED_PRECONDITION with a log tail when one of them has ended, but for the
  // server that KillServer killed.
  absl::Status CheckAlive();
  // Starts whatever somebody has stopped or killed again, with its data and at
  // its address, and says so; empty when nothing was.
  // Errors: FAILED_PRECONDITION  one has failed, with a log tail
  absl::StatusOr<std::string> StartAgain();

  // Stops the servers, so that no row can be added, and then asks the
  // coordinator. Returns false if the coordinator does not respond.
  bool StopAndCheckEmpty();

  // Of the process that serves there, "server-1"; the server's id is the same.
  std::string NameOf(const std::string& address) const;

  // kill -9 of a server; returns its name and pid.
  std::string KillServer();
  // Of that server; empty before.
  const std::string& killed_address() const { return killed_address_; }

 private:
  struct Member {
    std::string binary;
    std::vector<std::string> args;  // but for where it listens
    ReservedPort port;
    ReservedPort metrics_port;
    std::unique_ptr<Process> process;
    std::string ready_file;
    std::string address;  // empty until ready
    std::string metrics;
  };

  LocalCluster(std::string dir, absl::Duration stop_grace, Workplace& workplace,
               Interrupt& interrupt);
  absl::Status StartMember(const std::string& name, const std::string& binary,
                           std::vector<std::string> args, uint16_t port = 0);
  absl::Status Run(Member& member, const std::string& name);
  absl::Status WaitUntilReady();
  absl::Status WaitUntilServed(const LocalClusterOptions& options);
  void WaitUntilSpare(const std::string& victim);
  void StopServers();

  const std::string dir_;
  const absl::Duration stop_grace_;  // of servers
  Workplace& workplace_;
  Interrupt& interrupt_;
  std::vector<Member> members_;  // the coordinator first
  std::string killed_address_;
  ReservedPort dashboard_;
  tls::CredentialsPtr tls_;
};

// The `key=value` lines of a ready file; empty while it does not exist.
std::map<std::string, std::string> ReadReadyFile(const std::string& path);

// FAILED_PRECONDITION "NAME ended by itself (OUTCOME); the end of its log ..."
absl::Status EndedError(const Process& process);

}  // namespace paramo::cli
