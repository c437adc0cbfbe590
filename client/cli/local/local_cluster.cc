#include "client/cli/local/local_cluster.h"

#include <signal.h>

#include <algorithm>
#include <bit>
#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "client/cli/local/shell_word.h"
#include "client/cli/local/start_watch.h"
#include "client/core/control/control.h"
#include "common/base/daemon.h"
#include "common/base/log.h"
#include "common/base/private_directory.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "common/config/file.h"
#include "common/tls/authority.h"
#include "common/tls/credentials.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

// A cluster of 16 servers starts within 3 s on two busy cores.
constexpr absl::Duration kReadyWithin = absl::Seconds(60);
constexpr absl::Duration kPollEvery = absl::Milliseconds(20);
constexpr absl::Duration kLatePollEvery = absl::Milliseconds(500);
constexpr absl::Duration kAskWithin = absl::Seconds(5);
constexpr absl::Duration kStopGrace = absl::Seconds(10);
// Servers store their dirty rows when they stop. Longer than this is explained.
constexpr absl::Duration kStopQuietly = absl::Seconds(5);
constexpr size_t kReadyFileBytesMax = 4096;
constexpr uint32_t kShardsPerServer = 8;

absl::Status Interrupted() {
  return absl::CancelledError("interrupted while starting");
}

// Of which `dir` holds the data.
uint32_t CountServers(const std::string& dir) {
  uint32_t found = 0;
  while (std::filesystem::exists(absl::StrCat(dir, "/server-", found + 1))) {
    ++found;
  }
  return found;
}

// With fewer than before, some shards would never come up.
absl::Status CheckServerCount(const std::string& dir, uint32_t found,
                              uint32_t servers) {
  if (found == 0 || found == servers) return absl::OkStatus();
  return absl::FailedPreconditionError(
      absl::StrCat(Printable(dir), " holds the data of ", found,
                   " servers; start with "
                   "--servers ",
                   found, " or with another --dir"));
}

absl::Status MakeDirectory(const std::string& dir) {
  std::error_code error;
  CreatePrivateDirectories(dir, error);
  if (!error) return absl::OkStatus();
  return ErrnoStatus(error.value(),
                     absl::StrCat("cannot make ", Printable(dir)));
}

void AppendUserFlags(const AllowedUsers& users,
                     std::vector<std::string>& args) {
  if (users.everyone) args.emplace_back("--insecure-listen");
  if (!users.group.empty()) args.push_back("--allow-group=" + users.group);
}

}  // namespace

absl::Status LocalClusterOptions::Check() const {
  if ((shards & (shards - 1)) != 0) {
    return absl::InvalidArgumentError(absl::StrCat(
        "--shards: ", shards, " is not a power of two; write e.g. 64"));
  }
  if (replicas > servers) {
    return absl::InvalidArgumentError(absl::StrCat(
        "--replicas: ", replicas, " need as many servers; give --servers ",
        replicas, " or more"));
  }
  return absl::OkStatus();
}

uint32_t LocalClusterOptions::Replicas() const {
  return replicas > 0 ? replicas : std::min(servers, 2u);
}

absl::Duration LocalClusterOptions::StopGrace() const {
  return dir.empty() ? kStopGrace : kServerStopMax;
}

std::map<std::string, std::string> ReadReadyFile(const std::string& path) {
  std::map<std::string, std::string> values;
  auto text = ReadFileUpTo(path, kReadyFileBytesMax);
  if (!text.ok()) return values;
  for (absl::string_view line :
       absl::StrSplit(*text, '\n', absl::SkipEmpty())) {
    std::pair<std::string, std::string> entry =
        absl::StrSplit(line, absl::MaxSplits('=', 1));
    values.insert(std::move(entry));
  }
  return values;
}

absl::Status EndedError(const Process& process) {
  return absl::FailedPreconditionError(
      absl::StrCat(process.name(), " ended by itself (", process.Outcome(),
                   "); the end of its log:\n", LogTail(process.log_file())));
}

absl::StatusOr<std::unique_ptr<LocalCluster>> LocalCluster::Start(
    const LocalClusterOptions& options, Workplace& workplace,
    Interrupt& interrupt) {
  std::string dir = options.dir;
  if (dir.empty()) {
    dir = workplace.directory();
  } else {
    dir = std::filesystem::absolute(dir).lexically_normal().string();
  }
  const uint32_t found = CountServers(dir);
  PARAMO_RETURN_IF_ERROR(CheckServerCount(dir, found, options.servers));
  uint32_t shards = options.shards;  // 0 takes what the coordinator has stored
  if (shards == 0 && found == 0) {
    shards = std::bit_ceil(kShardsPerServer * options.servers);
  }
  PARAMO_RETURN_IF_ERROR(MakeDirectory(absl::StrCat(dir, "/log")));
  std::unique_ptr<LocalCluster> cluster(
      new LocalCluster(dir, options.StopGrace(), workplace, interrupt));
  PARAMO_ASSIGN_OR_RETURN(cluster->dashboard_, ReservedPort::Make());
  if (options.tls) {
    PARAMO_RETURN_IF_ERROR(tls::IssueClusterCertificates(dir + "/certs"));
    PARAMO_ASSIGN_OR_RETURN(cluster->tls_,
                            tls::Credentials::Open(dir + "/certs/admin"));
  }
  std::vector<std::string> coordinator_args = {
      "--servers",   absl::StrCat(options.servers),
      "--replicas",  absl::StrCat(options.Replicas()),
      "--shards",    absl::StrCat(shards),
      "--log-level", options.log_level};
  AppendUserFlags(options.users, coordinator_args);
  // On one machine, copies are cheap and a silent worker is most likely dead.
  coordinator_args.insert(coordinator_args.end(),
                          {"--restart-grace=0s", "--worker-lease=3s"});
  // All replicas lose power together, so no better copy is worth waiting for.
  coordinator_args.emplace_back("--recover-after-power-loss");
  if (const int64_t ms = absl::ToInt64Milliseconds(options.failure_timeout)) {
    coordinator_args.push_back(absl::StrCat("--failure-timeout=", ms, "ms"));
    // Loopback loses no heartbeats, so the fewest allowed are enough.
    const char* chosen = std::getenv("PARAMO_HEARTBEAT_INTERVAL");
    coordinator_args.push_back(
        chosen != nullptr
            ? absl::StrCat("--heartbeat-interval=", chosen)
            : absl::StrCat("--heartbeat-interval=", ms / 3, "ms"));
  } else if (options.servers < 8) {  // more would starve each other that long
    coordinator_args.emplace_back("--failure-timeout=300ms");
  }
  PARAMO_RETURN_IF_ERROR(cluster->StartMember(
      "coordinator", "paramo-coordinator", coordinator_args, options.port));
  PARAMO_RETURN_IF_ERROR(cluster->WaitUntilReady());
  std::vector<std::string> server_args = {"--coordinator", cluster->address(),
                                          "--log-level", options.log_level};
  server_args.insert(server_args.end(), options.server_args.begin(),
                     options.server_args.end());
  AppendUserFlags(options.users, server_args);
  if (options.memory_limit > 0) {
    server_args.push_back(
        absl::StrCat("--memory-limit=", options.memory_limit));
  } else if (std::getenv("PARAMO_MEMORY_LIMIT") == nullptr) {
    // The servers share this machine's memory.
    constexpr uint64_t kShareMin = uint64_t{1} << 30;
    const uint64_t all = AvailableMemory();
    const uint64_t share = std::max(all / options.servers, kShareMin);
    if (share < all) {
      server_args.push_back(absl::StrCat("--memory-limit=", share));
    }
  }
  // One after the other: ids go by the order of registration, and server 2 is
  // to be the process server-2.
  for (uint32_t i = 1; i <= options.servers; ++i) {
    PARAMO_RETURN_IF_ERROR(cluster->StartMember(absl::StrCat("server-", i),
                                                "paramo-server", server_args));
    PARAMO_RETURN_IF_ERROR(cluster->WaitUntilReady());
  }
  PARAMO_RETURN_IF_ERROR(cluster->WaitUntilServed(options));
  return cluster;
}

LocalCluster::LocalCluster(std::string dir, absl::Duration stop_grace,
                           Workplace& workplace, Interrupt& interrupt)
    : dir_(std::move(dir)),
      stop_grace_(stop_grace),
      workplace_(workplace),
      interrupt_(interrupt) {}

LocalCluster::~LocalCluster() {
  // The coordinator last, so that it hears the servers' goodbyes.
  StopServers();
  if (!members_.empty()) members_.front().process->Stop(kStopGrace);
  for (Member& member : members_) workplace_.Forget(*member.process);
}

bool LocalCluster::StopAndCheckEmpty() {
  StopServers();
  if (!members_.front().process->Running()) return false;
  const auto state = client::Control({address()}, tls_).State(kAskWithin);
  return state.ok() && (*state)->tables().empty();
}

// Who does not want to wait for them any longer interrupts once more.
void LocalCluster::StopServers() {
  std::vector<Process*> servers;
  for (size_t i = 1; i < members_.size(); ++i) {
    servers.push_back(members_[i].process.get());
    servers.back()->Signal(SIGINT);  // SIGTERM would wait for a dead peer
  }
  const SteadyClock clock;
  const absl::Duration start = clock.Now();
  bool said = false;
  for (Process* server : servers) {
    while (!server->WaitFor(kPollEvery)) {
      const absl::Duration taken = clock.Now() - start;
      if (taken >= stop_grace_) break;
      if (said && interrupt_.Wait(absl::ZeroDuration())) break;
      if (said || taken < kStopQuietly) continue;
      said = true;
      interrupt_.Forget();
      LogWarning(
          "%s is still storing rows, which may take up to %s; another Ctrl-C "
          "kills it, and what only its memory has is lost",
          server->name(), absl::FormatDuration(stop_grace_));
    }
  }
  for (Process* server : servers) server->Stop(absl::ZeroDuration());
}

absl::Status LocalCluster::StartMember(const std::string& name,
                                       const std::string& binary,
                                       std::vector<std::string> args,
                                       uint16_t port) {
  Member member;
  member.binary = binary;
  member.args = std::move(args);
  member.ready_file = absl::StrCat(workplace_.directory(), "/", name, ".ready");
  // An earlier cluster that was killed leaves its ready files behind.
  std::error_code ignored;
  std::filesystem::remove(member.ready_file, ignored);
  PARAMO_ASSIGN_OR_RETURN(member.port, ReservedPort::Make(port));
  PARAMO_ASSIGN_OR_RETURN(member.metrics_port, ReservedPort::Make());
  PARAMO_RETURN_IF_ERROR(Run(member, name));
  members_.push_back(std::move(member));
  return absl::OkStatus();
}

absl::Status LocalCluster::Run(Member& member, const std::string& name) {
  const std::string& address = member.port.address();
  const std::string& metrics = member.metrics_port.address();
  std::vector<std::string> args = member.args;
  if (name == "coordinator") {
    args.push_back("--dashboard-listen=" + dashboard_.address());
  }
  if (tls_ != nullptr) args.push_back("--tls-dir=" + TlsDir("node"));
  for (const std::string& arg :
       {std::string("--listen"), address, std::string("--metrics-listen"),
        metrics, std::string("--data-dir"), absl::StrCat(dir_, "/", name),
        std::string("--ready-file"), member.ready_file}) {
    args.push_back(arg);
  }
  PARAMO_ASSIGN_OR_RETURN(
      member.process,
      workplace_.Start(name, member.binary, std::move(args),
                       absl::StrCat(dir_, "/log/", name, ".log")));
  return absl::OkStatus();
}

absl::StatusOr<std::string> LocalCluster::StartAgain() {
  std::string said;
  for (Member& member : members_) {
    if (member.process->Running()) continue;
    if (member.process->failed()) return EndedError(*member.process);
    const std::string name = member.process->name();
    const std::string outcome = member.process->Outcome();
    workplace_.Forget(*member.process);
    PARAMO_RETURN_IF_ERROR(Run(member, name));
    absl::StrAppend(&said, name, " has ended (", outcome,
                    "); it starts again as pid ", member.process->pid(), "\n");
  }
  return said;
}

absl::Status LocalCluster::CheckAlive() {
  for (Member& member : members_) {
    if (!killed_address_.empty() && member.address == killed_address_) continue;
    if (!member.process->Running()) return EndedError(*member.process);
  }
  return absl::OkStatus();
}

std::string LocalCluster::NameOf(const std::string& address) const {
  for (const Member& member : members_) {
    if (member.address == address) return member.process->name();
  }
  return address;
}

// Shards are spread evenly: the first one will do.
std::string LocalCluster::KillServer() {
  Member& victim = members_[1];
  WaitUntilSpare(victim.address);
  killed_address_ = victim.address;
  victim.process->Signal(SIGKILL);
  return absl::StrCat(victim.process->name(), " (pid ", victim.process->pid(),
                      ")");
}

// On a busy machine, another server may just have been dropped by mistake.
void LocalCluster::WaitUntilSpare(const std::string& victim) {
  const SteadyClock clock;
  const Deadline deadline(clock, kReadyWithin);
  client::Control control({address()}, tls_);
  do {
    const auto state = control.State(kAskWithin);
    if (!state.ok()) continue;
    std::set<uint32_t> others;
    for (const v1::Server& server : (*state)->servers()) {
      if (server.status() == v1::SERVER_STATUS_UP &&
          server.address() != victim) {
        others.insert(server.id());
      }
    }
    bool spare = true;
    for (const v1::Shard& shard : (*state)->shards()) {
      spare &= std::ranges::any_of(shard.in_sync(), [&](const auto& replica) {
        return others.contains(replica.server());
      });
    }
    if (spare || (*state)->replicas() < 2) return;
  } while (!deadline.passed() && !interrupt_.Wait(kPollEvery));
}

absl::Status LocalCluster::WaitUntilReady() {
  const SteadyClock clock;
  const Deadline deadline(clock, kReadyWithin);
  for (Member& member : members_) {
    while (member.address.empty()) {
      PARAMO_RETURN_IF_ERROR(CheckAlive());
      auto ready = ReadReadyFile(member.ready_file);
      member.address = ready["address"];
      member.metrics = ready["metrics"];
      if (!member.address.empty()) break;
      if (deadline.passed()) {
        return absl::DeadlineExceededError(absl::StrCat(
            member.process->name(), " is not ready after ",
            absl::FormatDuration(kReadyWithin), "; the end of its log:\n",
            LogTail(member.process->log_file())));
      }
      if (interrupt_.Wait(kPollEvery)) return Interrupted();
    }
  }
  return absl::OkStatus();
}

absl::Status LocalCluster::WaitUntilServed(const LocalClusterOptions& options) {
  const SteadyClock clock;
  const Deadline deadline(clock, kReadyWithin);
  StartWatch watch(address(), tls_, options.servers, clock);
  std::string told;
  while (true) {
    PARAMO_RETURN_IF_ERROR(CheckAlive());
    const absl::Status status = watch.Check();
    if (status.ok()) return status;
    const bool is_stuck = absl::IsFailedPrecondition(status);
    if (is_stuck && !options.awaits_operator) {
      return absl::FailedPreconditionError(
          absl::StrCat(status.message(), ". `paramo dev --servers ",
                       options.servers, " --dir ", ShellWord(dir_),
                       "` keeps this cluster running for such a command"));
    }
    if (deadline.passed() && !options.awaits_operator) {
      return absl::DeadlineExceededError(absl::StrCat(
          "not ready after ", absl::FormatDuration(kReadyWithin), ": ",
          status.message(), "; the end of the coordinator's log:\n",
          LogTail(members_.front().process->log_file())));
    }
    const bool is_late = is_stuck || deadline.passed();
    if (is_late && told != status.message()) {
      told = std::string(status.message());
      LogWarning(
          "the cluster is not ready: %s. Reach it with --address %s%s", told,
          address(),
          tls_ == nullptr ? "" : " --tls-dir " + ShellWord(TlsDir("admin")));
    }
    if (interrupt_.Wait(is_late ? kLatePollEvery : kPollEvery)) {
      return Interrupted();
    }
  }
}

std::string LocalCluster::TlsDir(const char* role) const {
  return tls_ == nullptr ? "" : absl::StrCat(dir_, "/certs/", role);
}

Records LocalCluster::Processes() const {
  Records records({"process", "pid", "address", "metrics", "log"});
  for (const Member& member : members_) {
    records.Add({member.process->name(), member.process->pid(), member.address,
                 member.metrics, member.process->log_file()});
  }
  return records;
}

std::vector<pid_t> LocalCluster::Pids() const {
  std::vector<pid_t> pids;
  for (const Member& member : members_) pids.push_back(member.process->pid());
  return pids;
}

}  // namespace paramo::cli
