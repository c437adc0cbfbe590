// The processes of `paramo bench large`. Unlike BenchCluster, they run with
// their default settings, and single servers can be killed and started again.
#pragma once

#include <unistd.h>

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "client/cli/interrupt.h"
#include "client/cli/local/janitor.h"
#include "client/core/control/control.h"
#include "tests/bench/large_usage.h"

namespace paramo::bench::large {

// A coordinator and servers in a temporary directory. The destructor kills
// them and deletes it. Servers are numbered from 0. Threads: one.
class Servers {
 public:
  // Returns when every shard has a replica on every server.
  static absl::StatusOr<std::unique_ptr<Servers>> Start(
      size_t count, std::vector<std::string> server_flags,
      cli::Interrupt& interrupt);
  ~Servers();

  const std::string& address() const { return coordinator_.address; }
  const std::string& directory() const { return workplace_->directory(); }
  size_t count() const { return servers_.size(); }
  std::vector<pid_t> Pids() const;  // of the running servers

  // Polls `done`, and samples the disk use meanwhile.
  // Errors: CANCELLED            interrupted
  //         FAILED_PRECONDITION  a process has ended, with the end of its log
  //         DEADLINE_EXCEEDED    `done` was still false after `within`
  absl::Status WaitUntil(const std::function<bool()>& done,
                         absl::Duration within = absl::InfiniteDuration());
  // Whether every shard is served by exactly `replicas` in-sync replicas.
  bool HasInSync(size_t replicas);

  // Sends SIGKILL to the servers from `first` on and waits for their end.
  void KillFrom(size_t first);
  absl::Status DeleteData(size_t server);
  // Starts the killed servers at their addresses, without waiting for them.
  absl::Status StartKilled();

  // The largest of any server since the last call or its start.
  absl::StatusOr<double> TakePeakResidentBytes();
  // The largest samples of any server so far.
  const DiskUse& peak_disk_use() const { return peak_disk_use_; }
  void SampleDiskUse();

 private:
  struct Member {
    std::string name;
    std::string binary;
    std::vector<std::string> flags;
    // On an address that nothing else uses, the port stays free while the
    // process is killed.
    std::string address = "127.78." + std::to_string(::getpid() % 256) + ".1:0";
    std::unique_ptr<cli::Process> process;  // null while killed
  };

  explicit Servers(cli::Interrupt& interrupt) : interrupt_(interrupt) {}
  std::string PathOf(const Member& member) const;
  absl::Status Launch(Member& member);
  absl::Status LaunchAndWait(Member& member);
  void Reap(Member& member);

  cli::Interrupt& interrupt_;
  std::unique_ptr<cli::Workplace> workplace_;
  Member coordinator_;
  std::vector<Member> servers_;
  std::unique_ptr<client::Control> control_;
  DiskUse peak_disk_use_;
  absl::Time next_sample_;
};

}  // namespace paramo::bench::large
