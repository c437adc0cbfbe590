// Runs programs as children of a test, and observes them through /proc.
#pragma once

#include <sys/types.h>

#include <cstddef>
#include <memory>
#include <string>
#include <vector>

#include "absl/time/time.h"
#include "client/cli/local/process.h"
#include "tests/hang_limit.h"

namespace paramo::test {

// Prints the reason and aborts the test program.
[[noreturn]] void Die(const std::string& reason);

// Starts `binary`, which is a program of this build or an absolute path. Its
// stdout and stderr are appended to `log_file`. `environment` has NAME=VALUE
// entries. Dies if the program cannot start.
std::unique_ptr<cli::Process> StartBinary(
    const std::string& binary, const std::vector<std::string>& args,
    const std::string& log_file,
    const std::vector<std::string>& environment = {}, int inherited_fd = -1);

struct Ran {
  std::string outcome;  // "exit status 0", "killed by signal 9 (Killed)"
  std::string output;   // stdout and stderr
};

// Runs a program to its end, or kills it after `limit`.
Ran RunBinary(const std::string& binary, const std::vector<std::string>& args,
              const std::vector<std::string>& environment = {},
              absl::Duration limit = kHangLimit);

// Sends SIGSTOP and returns when every thread has stopped or ended. Until one
// thread has taken the signal, the others keep running.
void Freeze(pid_t pid);

// Returns false once all threads have ended. The main thread can be a zombie
// while the others still keep the process's sockets open.
bool ProcessExists(pid_t pid);

// These return 0 if the process is gone. The peak is since ForgetPeak.
size_t ResidentBytes(pid_t pid);
size_t PeakResidentBytes(pid_t pid);
void ForgetPeak(pid_t pid);

}  // namespace paramo::test
