#include "tests/bench/large_servers.h"

#include <signal.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/cli/local/local_cluster.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::bench::large {
namespace {

constexpr absl::Duration kStartWithin = absl::Minutes(1);
constexpr absl::Duration kStateWithin = absl::Seconds(5);
constexpr absl::Duration kPollPeriod = absl::Milliseconds(20);
constexpr absl::Duration kDiskSamplePeriod = absl::Milliseconds(250);

}  // namespace

absl::StatusOr<std::unique_ptr<Servers>> Servers::Start(
    size_t count, std::vector<std::string> server_flags,
    cli::Interrupt& interrupt) {
  std::unique_ptr<Servers> self(new Servers(interrupt));
  PARAMO_ASSIGN_OR_RETURN(self->workplace_, cli::Workplace::Make());
  self->coordinator_.name = "coordinator";
  self->coordinator_.binary = "paramo-coordinator";
  self->coordinator_.flags = {absl::StrCat("--servers=", count),
                              "--failure-timeout=300ms", "--restart-grace=0s"};
  PARAMO_RETURN_IF_ERROR(self->LaunchAndWait(self->coordinator_));
  self->control_ = std::make_unique<client::Control>(
      std::vector<std::string>{self->address()});
  server_flags.push_back("--coordinator=" + self->address());
  for (size_t i = 0; i < count; ++i) {
    Member& server = self->servers_.emplace_back();
    server.name = absl::StrCat("server-", i + 1);
    server.binary = "paramo-server";
    server.flags = server_flags;
    // A server that lost its data takes its old place by this name.
    server.flags.push_back("--name=" + server.name);
    PARAMO_RETURN_IF_ERROR(self->LaunchAndWait(server));
  }
  PARAMO_RETURN_IF_ERROR(
      self->WaitUntil([&] { return self->HasInSync(count); }, kStartWithin));
  return self;
}

Servers::~Servers() {
  KillFrom(0);
  Reap(coordinator_);
}

std::vector<pid_t> Servers::Pids() const {
  std::vector<pid_t> pids;
  for (const Member& server : servers_) {
    if (server.process != nullptr) pids.push_back(server.process->pid());
  }
  return pids;
}

absl::Status Servers::WaitUntil(const std::function<bool()>& done,
                                absl::Duration within) {
  const absl::Time deadline = absl::Now() + within;
  while (!done()) {
    if (!coordinator_.process->Running()) {
      return cli::EndedError(*coordinator_.process);
    }
    for (const Member& server : servers_) {
      if (server.process != nullptr && !server.process->Running()) {
        return cli::EndedError(*server.process);
      }
    }
    if (absl::Now() > deadline) {
      return absl::DeadlineExceededError(
          absl::StrCat("not finished after ", absl::FormatDuration(within),
                       "; the end of the coordinator's log:\n",
                       cli::LogTail(coordinator_.process->log_file())));
    }
    if (absl::Now() >= next_sample_) SampleDiskUse();
    if (interrupt_.Wait(kPollPeriod)) {
      return absl::CancelledError("interrupted");
    }
  }
  return absl::OkStatus();
}

bool Servers::HasInSync(size_t replicas) {
  const auto state = control_->State(kStateWithin);
  if (!state.ok() || (*state)->shards().empty()) return false;
  return std::ranges::all_of((*state)->shards(), [&](const v1::Shard& shard) {
    return shard.primary() != 0 &&
           static_cast<size_t>(shard.in_sync_size()) == replicas;
  });
}

void Servers::KillFrom(size_t first) {
  for (size_t i = first; i < count(); ++i) {
    if (servers_[i].process != nullptr) servers_[i].process->Signal(SIGKILL);
  }
  for (size_t i = first; i < count(); ++i) Reap(servers_[i]);
}

absl::Status Servers::DeleteData(size_t server) {
  const std::string path = PathOf(servers_[server]);
  std::error_code error;
  std::filesystem::remove_all(path, error);
  if (!error) return absl::OkStatus();
  return ErrnoStatus(error.value(), absl::StrCat("cannot delete ", path));
}

absl::Status Servers::StartKilled() {
  for (Member& server : servers_) {
    if (server.process == nullptr) PARAMO_RETURN_IF_ERROR(Launch(server));
  }
  return absl::OkStatus();
}

absl::StatusOr<double> Servers::TakePeakResidentBytes() {
  double peak = 0;
  for (const pid_t pid : Pids()) {
    peak = std::max(peak, PeakResidentBytes(pid));
    PARAMO_RETURN_IF_ERROR(ResetPeak(pid));
  }
  return peak;
}

void Servers::SampleDiskUse() {
  for (const Member& server : servers_) {
    if (server.process == nullptr) continue;
    const DiskUse use = MeasureDiskUse(PathOf(server), server.process->pid());
    peak_disk_use_.log = std::max(peak_disk_use_.log, use.log);
    peak_disk_use_.other = std::max(peak_disk_use_.other, use.other);
  }
  next_sample_ = absl::Now() + kDiskSamplePeriod;
}

std::string Servers::PathOf(const Member& member) const {
  return absl::StrCat(directory(), "/", member.name);
}

absl::Status Servers::Launch(Member& member) {
  const std::string path = PathOf(member);
  std::vector<std::string> flags = member.flags;
  flags.insert(flags.end(), {"--listen=" + member.address, "--data-dir=" + path,
                             "--ready-file=" + path + ".ready"});
  PARAMO_ASSIGN_OR_RETURN(member.process,
                          workplace_->Start(member.name, member.binary,
                                            std::move(flags), path + ".log"));
  return absl::OkStatus();
}

absl::Status Servers::LaunchAndWait(Member& member) {
  PARAMO_RETURN_IF_ERROR(Launch(member));
  const auto ready = [&] {
    member.address = cli::ReadReadyFile(PathOf(member) + ".ready")["address"];
    return !member.address.empty();
  };
  return WaitUntil(ready, kStartWithin);
}

void Servers::Reap(Member& member) {
  if (member.process == nullptr) return;
  member.process->Stop(absl::ZeroDuration());
  workplace_->Forget(*member.process);
  member.process.reset();
}

}  // namespace paramo::bench::large
