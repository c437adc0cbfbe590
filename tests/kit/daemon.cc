#include "tests/kit/daemon.h"

#include <csignal>
#include <filesystem>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/cli/local/local_cluster.h"
#include "tests/kit/files.h"
#include "tests/kit/program.h"
#include "tests/kit/wait.h"

namespace paramo::test {

absl::StatusOr<std::string> AwaitAddress(cli::Process& process,
                                         const std::string& ready_file,
                                         absl::Duration limit) {
  std::string address;
  const auto is_ready_or_gone = [&] {
    address = cli::ReadReadyFile(ready_file)["address"];
    return !address.empty() || !process.Running();
  };
  if (!WaitUntil(is_ready_or_gone, limit)) {
    return absl::DeadlineExceededError(
        absl::StrCat(process.name(), " is not ready; the end of its log:\n",
                     cli::LogTail(process.log_file())));
  }
  if (address.empty()) return cli::EndedError(process);
  return address;
}

Daemon::Daemon(std::string binary, std::string path)
    : binary_(std::move(binary)), path_(std::move(path)) {}

void Daemon::Start(std::vector<std::string> args) {
  auto pipe = cli::Pipe::Make();
  if (!pipe.ok()) Die(pipe.status().ToString());
  lifeline_ = *std::move(pipe);
  std::filesystem::remove(path_ + ".ready");
  args.insert(args.end(), {"--ready-file", path_ + ".ready", "--parent-fd",
                           absl::StrCat(cli::kInheritedFd)});
  process_ = StartBinary(binary_, args, path_ + ".log", /*environment=*/{},
                         lifeline_.read.get());
}

void Daemon::AwaitReady() {
  auto address = AwaitAddress(*process_, path_ + ".ready");
  if (!address.ok()) Die(address.status().ToString());
  address_ = *std::move(address);
}

std::string Daemon::ReadLog() const { return ReadWholeFile(path_ + ".log"); }

void Daemon::Signal(int signal) {
  if (signal == SIGSTOP && Running()) {
    Freeze(pid());
  } else {
    process_->Signal(signal);
  }
}

std::string Daemon::Stop(int signal) {
  Signal(signal);
  process_->WaitFor(kHangLimit);
  return process_->Outcome();
}

std::string Daemon::CloseParentFd() {
  lifeline_.write.Close();
  process_->WaitFor(kHangLimit);
  return process_->Outcome();
}

}  // namespace paramo::test
