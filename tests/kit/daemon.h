// A Paramo program that writes a ready file: a server or a coordinator.
#pragma once

#include <sys/types.h>

#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/cli/local/process.h"
#include "tests/hang_limit.h"

namespace paramo::test {

// Waits until `process` has written `ready_file`, and returns its address.
// Errors: FAILED_PRECONDITION  the process has ended; with the end of its log
//         DEADLINE_EXCEEDED    `limit` has passed; with the end of its log
absl::StatusOr<std::string> AwaitAddress(cli::Process& process,
                                         const std::string& ready_file,
                                         absl::Duration limit = kHangLimit);

// One program across its restarts. The destructor kills it, and it stops by
// itself if the test program dies. Threads: one.
class Daemon {
 public:
  // The program's files are `path`.log and `path`.ready.
  Daemon(std::string binary, std::string path);

  // Adds --ready-file and --parent-fd to `args`, and returns at once.
  void Start(std::vector<std::string> args);
  // Dies with the end of the log if the program does not become ready.
  void AwaitReady();

  // HOST:PORT, as of the last AwaitReady; empty before the first.
  const std::string& address() const { return address_; }
  pid_t pid() const { return process_->pid(); }
  bool Running() { return process_->Running(); }
  std::string ReadLog() const;

  // For SIGSTOP, returns when every thread has stopped.
  void Signal(int signal);
  // These wait for the program to end, and return cli::Process::Outcome().
  std::string Stop(int signal);
  std::string CloseParentFd();

 private:
  const std::string binary_;
  const std::string path_;
  std::string address_;
  cli::Pipe lifeline_;
  std::unique_ptr<cli::Process> process_;
};

}  // namespace paramo::test
