#include "tests/kit/program.h"

#include <poll.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <utility>

#include "absl/strings/str_cat.h"
#include "tests/kit/files.h"
#include "tests/kit/wait.h"
#include "tests/paths.h"

namespace paramo::test {
namespace {

// Returns the state letter of a process or thread, given its directory in
// /proc. One that is gone counts as a zombie.
char ReadState(const std::string& directory) {
  const std::string stat = ReadWholeFile(directory + "/stat");
  const size_t name_end = stat.rfind(") ");
  return name_end == std::string::npos ? 'Z' : stat[name_end + 2];
}

bool IsFrozen(pid_t pid) {
  std::error_code error;
  std::filesystem::directory_iterator task(absl::StrCat("/proc/", pid, "/task"),
                                           error);
  for (; task != end(task); task.increment(error)) {
    const char state = ReadState(task->path());
    if (state != 'T' && state != 'Z') return false;
  }
  return true;
}

size_t ReadStatusBytes(pid_t pid, const std::string& field) {
  std::ifstream status(absl::StrCat("/proc/", pid, "/status"));
  for (std::string line; std::getline(status, line);) {
    if (!line.starts_with(field)) continue;
    return std::strtoull(line.c_str() + field.size(), nullptr, 10) << 10;
  }
  return 0;
}

}  // namespace

void Die(const std::string& reason) {
  std::fprintf(stderr, "%s\n", reason.c_str());
  std::abort();
}

std::unique_ptr<cli::Process> StartBinary(
    const std::string& binary, const std::vector<std::string>& args,
    const std::string& log_file, const std::vector<std::string>& environment,
    int inherited_fd) {
  cli::ProcessOptions options;
  options.name = binary;
  options.log_file = log_file;
  options.inherited_fd = inherited_fd;
  options.argv = environment;
  if (!environment.empty()) {
    options.argv.insert(options.argv.begin(), "/usr/bin/env");
  }
  options.argv.push_back(ProgramPath(binary));
  options.argv.insert(options.argv.end(), args.begin(), args.end());
  auto process = cli::Process::Start(options);
  if (!process.ok()) Die(process.status().ToString());
  return *std::move(process);
}

Ran RunBinary(const std::string& binary, const std::vector<std::string>& args,
              const std::vector<std::string>& environment,
              absl::Duration limit) {
  const TempDir dir;
  const std::string log = dir.path() + "/log";
  const auto process = StartBinary(binary, args, log, environment);
  const bool ended = process->WaitFor(limit);
  return {ended ? process->Outcome() : "did not end", ReadWholeFile(log)};
}

void Freeze(pid_t pid) {
  ::kill(pid, SIGSTOP);
  if (!WaitUntil([pid] { return IsFrozen(pid); })) {
    Die(absl::StrCat("process ", pid, " did not stop"));
  }
}

bool ProcessExists(pid_t pid) {
  const int process = static_cast<int>(::syscall(SYS_pidfd_open, pid, 0));
  if (process < 0) {
    if (errno == ENOSYS) Die("the kernel lacks pidfd_open");
    return false;
  }
  pollfd ended = {.fd = process, .events = POLLIN, .revents = 0};
  const bool exists = ::poll(&ended, 1, 0) != 1;
  ::close(process);
  return exists;
}

size_t ResidentBytes(pid_t pid) { return ReadStatusBytes(pid, "VmRSS:"); }

size_t PeakResidentBytes(pid_t pid) { return ReadStatusBytes(pid, "VmHWM:"); }

void ForgetPeak(pid_t pid) {
  std::ofstream(absl::StrCat("/proc/", pid, "/clear_refs")) << "5";
}

}  // namespace paramo::test
