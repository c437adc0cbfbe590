// Core: connecting, connections, the default session.
#include <algorithm>
#include <cstdlib>
#include <string_view>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "client/core/announcer.h"
#include "client/core/calls/errors.h"
#include "client/core/control/outage_wait.h"
#include "client/core/control/reach_reporter.h"
#include "client/core/control/session_keeper.h"
#include "client/core/core.h"
#include "client/core/lifetime/caller.h"
#include "client/core/lifetime/client_log.h"
#include "common/base/build.h"
#include "common/base/random.h"
#include "common/base/release.h"
#include "common/base/status.h"
#include "common/clock/failure_slack.h"
#include "common/clock/reminder.h"
#include "common/routing/server_releases.h"
#include "common/tls/credentials.h"
#include "common/transport/address.h"
#include "common/transport/client/data_client.h"
#include "common/transport/tune.h"
#include "common/wire/reply.h"
#include "common/wire/request.h"
#include "paramo/release.h"
#include "paramo/v1/control.pb.h"

std::string paramo::ReleaseVersion() {
  return std::string(absl::StripPrefix(kBuild, "paramo "));
}

namespace paramo::client {
namespace {

constexpr int kThreadsMax = 64;

// How often a client that waits to connect asks for the servers' progress, and
// how long it waits for their answers.
constexpr absl::Duration kConnectStep = absl::Milliseconds(300);
constexpr absl::Duration kAskTimeout = absl::Seconds(2);

Message EmptyRequest(uint64_t id, uint64_t cluster_id) {
  wire::RequestWriter nothing(id, cluster_id, kDeadlineMaxMs);
  nothing.Allocate();
  return nothing.Take();
}

// The server's half of the first exchange on a connection.
absl::Status CheckHello(const Rope& reply, uint64_t cluster_id) {
  PARAMO_ASSIGN_OR_RETURN(const wire::ReplyView view, wire::ParseReply(reply));
  // The address came from our cluster's state, so a server of another cluster
  // there means that the state is old, or that the server is still starting.
  if (view.reason == static_cast<uint32_t>(wire::Reason::kWrongCluster)) {
    return absl::UnavailableError(view.message);
  }
  if (view.code != 0) {
    return absl::Status(static_cast<absl::StatusCode>(view.code), view.message);
  }
  if (!view.hello.has_value()) {
    return absl::FailedPreconditionError(
        "the server did not say hello: is the address a Paramo server's?");
  }
  if (view.hello->protocol_min > wire::kProtocolVersion ||
      view.hello->protocol_max < wire::kProtocolVersion) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the server (", view.hello->build, ") speaks protocol versions ",
        view.hello->protocol_min, " to ", view.hello->protocol_max,
        "; this client speaks ", wire::kProtocolVersion, ": update one"));
  }
  PARAMO_RETURN_IF_ERROR(CheckRelease("the server", view.hello->build));
  if (view.hello->cluster_id != cluster_id) {
    return absl::UnavailableError(
        "the server there belongs to another cluster, or is starting");
  }
  return absl::OkStatus();
}

// What a push fails with that got no session, and so was never sent.
Status NoSession(const absl::Status& why) {
  return NotApplied(FromAbsl(why, "open session"));
}

// Only the ClientLog keeps the sink, so that closing the log releases it.
ConnectOptions WithoutLog(ConnectOptions options) {
  options.log = nullptr;
  return options;
}

}  // namespace

Core::Core(ConnectOptions options)
    : options_(WithoutLog(options)),
      log_(std::make_unique<ClientLog>(std::move(options.log))),
      executor_(std::make_unique<ClientExecutor>(/*threads=*/1)),
      delivery_(MakeRandomId(), options_.threads),
      timer_until_(absl::InfiniteDuration()) {}

Result<std::shared_ptr<Core>> Core::Connect(ConnectOptions options) {
  if (Status refusal = CheckMayBlock(); !refusal.ok()) return refusal;
  if (options.addresses.empty()) {
    const char* environment = std::getenv("PARAMO_ADDRESS");
    if (environment != nullptr) options.addresses = environment;
  }
  if (options.addresses.empty()) {
    return Status(Code::kInvalidArgument, "no address of a cluster is given",
                  "set PARAMO_ADDRESS to the coordinator's host:port "
                  "(`paramo dev` prints it), or pass it when you connect");
  }
  auto addresses = ParseAddressList(options.addresses);
  if (!addresses.ok()) return FromAbsl(addresses.status(), "connect");
  if (options.threads < 0 || options.threads > kThreadsMax) {
    return Status(Code::kInvalidArgument,
                  absl::StrCat("threads is ", options.threads, "; use 1 to ",
                               kThreadsMax, ", or 0 to follow the cores"));
  }
  if (options.timeout.count() <= 0 || options.deadline.count() <= 0) {
    return Status(Code::kInvalidArgument,
                  "ConnectOptions: timeout and deadline must be above 0");
  }
  if (options.threads == 0) options.threads = DefaultTransferThreads();
  const char* tls_dir = std::getenv("PARAMO_TLS_DIR");
  const auto credentials = tls::Credentials::Open(
      options.tls_dir.value_or(tls_dir == nullptr ? "" : tls_dir));
  if (!credentials.ok()) return FromAbsl(credentials.status(), "connect");
  const char* shm = std::getenv("PARAMO_SHM");
  if (shm != nullptr && std::string_view(shm) == "off") options.shm = false;
  if (options.keep_memory) KeepMemory();
  std::vector<std::string> seeds;
  for (const Address& address : *addresses) seeds.push_back(address.ToString());

  WatchForForks();
  std::shared_ptr<Core> core(new Core(std::move(options)));
  Core* self = core.get();
  const auto log = [self](const std::string& line) { self->Log(line); };
  core->control_ =
      std::make_unique<Control>(std::move(seeds), *credentials, core->clock_);
  core->control_->set_outage_wait(
      std::make_shared<OutageWait>(core->clock_, log));
  View::Options view;
  view.log = log;
  view.on_map = [self](std::shared_ptr<const ShardMap> map) {
    const absl::Duration slack = FailureSlack(map->failure_timeout_ms());
    self->SetSlack(slack);
    self->control_->set_slack(slack);
    self->Step([&](absl::Duration now, Effects& effects) {
      self->mu_.AssertHeld();
      self->delivery_.OnMap(std::move(map), now, effects);
    });
  };
  core->view_ = std::make_unique<View>(*core->control_, *core->executor_,
                                       core->clock_, self, std::move(view));
  core->announcer_ = std::make_unique<Announcer>(
      *core->control_, *core->view_, core->executor_->loop(), core->clock_);
  core->reach_ = std::make_unique<ReachReporter>(
      *core->control_, *core->view_, core->clock_,
      [self](const std::string& address, absl::Duration timeout,
             std::function<void(bool)> done) {
        DataChannel& channel = *self->LanesTo(address).small;
        const uint64_t id = channel.NextId();
        channel.Send(
            id, EmptyRequest(id, self->view_->map()->cluster_id()), timeout,
            [done = std::move(done)](const absl::StatusOr<Rope>& reply) {
              done(reply.ok());
            });
      });
  core->session_keeper_ = std::make_unique<SessionKeeper>(*core->control_);
  core->view_->Start();
  core->timer_ = std::thread([self] { self->RunTimer(); });
  const absl::Status ready = core->WaitForShards();
  if (!ready.ok()) {
    core->Close();
    return FromAbsl(ready, "connect");
  }
  core->cluster_id_ = core->view_->map()->cluster_id();
  core->shard_count_ = core->view_->map()->shard_count();
  return core;
}

Core::~Core() { log_->WriteUnreadTotal(); }

Result<std::shared_ptr<Session>> Core::DefaultSession(absl::Duration until) {
  const absl::Duration allowed = until - clock_.Now();
  {
    MutexLock lock(session_mu_);
    while (session_ == nullptr && opening_) {
      const absl::Duration left = until - clock_.Now();
      if (left <= absl::ZeroDuration() && control_->outage_wait()->is_set()) {
        break;  // another request can wait out the outage, and be interrupted
      }
      if (left <= absl::ZeroDuration()) {
        return NoSession(absl::DeadlineExceededError(
            "the coordinator has not opened this client's session yet"));
      }
      opened_.WaitFor(session_mu_, left);
    }
    if (session_ != nullptr) return session_;
    opening_ = true;
  }
  // A callback may make the first asynchronous push.
  const CallbackScope may_block(/*is_inside=*/false);
  auto reply = control_->OpenSession(
      control_->outage_wait()->is_set() ? allowed : until - clock_.Now());
  MutexLock lock(session_mu_);
  opening_ = false;
  opened_.NotifyAll();
  if (session_ != nullptr) return session_;
  if (!reply.ok()) return NoSession(reply.status());
  if (is_closing_) return NotApplied(ClosedError());
  session_ =
      std::make_shared<Session>((*reply)->session(), (*reply)->session_epoch(),
                                view_->map()->shard_count());
  session_keeper_->Start(session_->id(),
                         absl::Milliseconds((*reply)->lease_ms()));
  return session_;
}

std::shared_ptr<Session> Core::OpenedSession() {
  if (IsForked()) return nullptr;
  MutexLock lock(session_mu_);
  return session_;
}

// ---- Connections ------------------------------------------------------------

// Waits until every shard has a server, for at most the connect timeout.
absl::Status Core::WaitForShards() {
  const absl::Duration until =
      clock_.Now() + absl::FromChrono(options_.timeout);
  Reminder reminder(clock_);
  while (true) {
    const absl::Status ready =
        view_->WaitComplete(std::min(kConnectStep, until - clock_.Now()));
    absl::Status releases;
    view_->ReadState([&](const v1::ClusterState& state) {
      releases = CheckServerReleases(state);
    });
    PARAMO_RETURN_IF_ERROR(releases);
    if (!absl::IsUnavailable(ready)) return ready;
    if (clock_.Now() >= until) {
      return absl::UnavailableError(
          absl::StrCat(ready.message(), startup_notes_.Text()));
    }
    if (reminder.TakeDue()) {
      Log(absl::StrCat(
          "still connecting: ", ready.message(), startup_notes_.Text(),
          view_->map() != nullptr ? ""
                                  : "; check the address, and that "
                                    "paramo-coordinator is running"));
    }
    AskStartingServers();
  }
}

// A starting server refuses an empty request with its progress.
void Core::AskStartingServers() {
  const std::shared_ptr<const ShardMap> map = view_->map();
  if (map == nullptr || !startup_notes_.BeginAsking(clock_.Now())) return;
  std::set<std::string> addresses;
  view_->ReadState([&](const v1::ClusterState& state) {
    addresses = startup_notes_.ChooseServers(state);
  });
  for (const std::string& address : addresses) {
    DataChannel& channel = *LanesTo(address).small;
    const uint64_t id = channel.NextId();
    channel.Send(id, EmptyRequest(id, map->cluster_id()), kAskTimeout,
                 [this, address](absl::StatusOr<Rope> answer) {
                   startup_notes_.OnAnswer(address, std::move(answer));
                   std::string note = startup_notes_.Text();
                   MutexLock lock(mu_);
                   delivery_.SetStartupNote(std::move(note));
                 });
  }
}

Core::Lanes& Core::LanesTo(std::string_view address) {
  MutexLock lock(channels_mu_);
  const auto found = channels_.find(address);
  if (found != channels_.end()) return found->second;
  const std::string name(address);
  Lanes& lanes = channels_[name];
  lanes.small = MakeChannel(*executor_, name, "small", /*shm=*/false);
  lanes.bulk = MakeChannel(*executor_, name, "bulk", options_.shm);
  return lanes;
}

std::unique_ptr<DataChannel> Core::MakeChannel(ClientExecutor& executor,
                                               const std::string& address,
                                               const char* lane, bool shm) {
  DataChannel::Options options;
  options.shm = shm;
  options.tls = control_->tls();
  options.address = address;
  options.lane = lane;
  // By value: a stream that is being cancelled may still ask for its Hello.
  const std::shared_ptr<const ShardMap> map = view_->map();
  wire::Hello hello;
  hello.cluster_id = map->cluster_id();
  hello.cluster_incarnation = map->cluster_incarnation();
  hello.build = "paramo client " + ReleaseVersion();
  options.hello = [hello] { return wire::WriteHelloRequest(/*id=*/0, hello); };
  options.check_hello = [cluster_id = hello.cluster_id](const Rope& reply) {
    return CheckHello(reply, cluster_id);
  };
  options.probe = [cluster_id = hello.cluster_id](uint64_t id) {
    return EmptyRequest(id, cluster_id);
  };
  return std::make_unique<DataChannel>(executor, std::move(options));
}

}  // namespace paramo::client
