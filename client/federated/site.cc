// The site's side of paramo/federated.h.
#include <algorithm>
#include <cmath>

#include "absl/strings/ascii.h"
#include "absl/strings/str_split.h"
#include "client/federated/connection_internal.h"
#include "client/federated/secure_round.h"
#include "client/federated/update.h"
#include "common/base/log.h"
#include "common/base/periodic_thread.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/federated/limits.h"

namespace paramo::federated {
namespace {

using Upload = v1::UploadReply;

constexpr absl::Duration kJoinRetryDelay = absl::Milliseconds(250);
constexpr int kNonFiniteMax = 5;
// Updates up to this size are sent without asking for an upload slot.
constexpr size_t kSmallUpdateBytes = 32 << 10;

absl::Status CompareLayouts(const std::string& ours,
                            const std::string& theirs) {
  if (ours == theirs) return absl::OkStatus();
  const std::vector<std::string> a = absl::StrSplit(ours, '\n');
  const std::vector<std::string> b = absl::StrSplit(theirs, '\n');
  const auto [x, y] = std::mismatch(a.begin(), a.end(), b.begin(), b.end());
  return absl::InvalidArgumentError(absl::StrCat(
      "this site's model has '", x == a.end() ? "" : Printable(*x),
      "' where the federation's has '", y == b.end() ? "" : Printable(*y),
      "'; use the same model, features and local layers"));
}

// Keeps a site connected while it trains, and leaves in the destructor.
class Heartbeat {
 public:
  Heartbeat(Connection& connection, const v1::PollRoundRequest& request)
      : connection_(connection), request_(request) {
    const auto beat = [this] {
      Send(v1::PollRoundRequest::HEARTBEAT,
           [this] { return thread_.stopping(); });
      return kHeartbeatPeriod;
    };
    thread_.Start("site-heartbeat", beat, kHeartbeatPeriod);
  }

  ~Heartbeat() {
    thread_.Stop();
    Send(v1::PollRoundRequest::LEAVE, [] { return false; });
  }

 private:
  void Send(v1::PollRoundRequest::Kind kind,
            const std::function<bool()>& interrupted) {
    request_.set_kind(kind);
    v1::RoundTask unused;
    for (size_t i = 0; i < connection_.coordinators(); ++i) {
      const absl::Status sent = connection_.CallOnce(
          "PollRound", request_, unused, kHeartbeatPeriod, interrupted);
      if (sent.ok() || absl::IsCancelled(sent)) return;
    }
  }

  Connection& connection_;
  v1::PollRoundRequest request_;
  PeriodicThread thread_;
};

class JoinedSite final : public Site {
 public:
  JoinedSite(std::unique_ptr<Connection> connection, SiteOptions options)
      : connection_(std::move(connection)), options_(std::move(options)) {
    poll_.set_federation(connection_->options().name);
    poll_.mutable_site()->set_name(options_.name);
    poll_.mutable_site()->set_incarnation(MakeRandomId());
    poll_.set_extended(true);
  }

  absl::Status Start();

  Result<SiteTask> Poll(std::chrono::milliseconds wait) override {
    poll_.set_wait_ms(std::clamp<int64_t>(wait.count(), 0, UINT32_MAX));
    return PublicResult(NextTask());
  }
  Result<bool> Submit(std::span<const float> update) override {
    PARAMO_RETURN_IF_ERROR(TakeTask(v1::PHASE_UPDATE));
    // The coordinator rejects and counts an update without values.
    if (update.size() != model_.values.size()) return PublicResult(Send({}));
    return PublicResult(SendUpdate(update));
  }
  Result<bool> Report(const std::map<std::string, double>& metrics) override {
    PARAMO_RETURN_IF_ERROR(TakeTask(v1::PHASE_EVALUATE));
    v1::ContributeRequest request;
    request.mutable_contribution()->mutable_metrics()->insert(metrics.begin(),
                                                              metrics.end());
    return PublicResult(Send(std::move(request)));
  }

 private:
  absl::Status AcceptDefinition();
  absl::StatusOr<SiteTask> NextTask();
  absl::StatusOr<SiteTask> WithModel(SiteTask::Kind kind);
  void LogHoldup();
  absl::Status RunSecureStep();
  Status TakeTask(v1::RoundPhase phase);
  absl::StatusOr<bool> SendUpdate(std::span<const float> update);
  absl::StatusOr<bool> SendMasked(std::span<const float> update);
  absl::StatusOr<bool> Send(v1::ContributeRequest request,
                            std::span<const std::byte> values = {});
  absl::StatusOr<bool> Withdraw(Upload::Verdict cause = Upload::WITHDRAWN);
  void Warn(absl::string_view text) const {
    connection_->options().log(
        absl::StrCat("round ", task_.round(), ": ", text));
  }

  const std::unique_ptr<Connection> connection_;
  const SiteOptions options_;
  const SteadyClock clock_{};
  v1::PollRoundRequest poll_;
  Settings settings_;
  ModelParts parts_;
  FederatedModel model_;
  uint64_t model_version_ = 0;

  v1::RoundTask task_;
  bool task_open_ = false;    // the caller has yet to respond to task_
  uint64_t given_round_ = 0;  // of the last task that the caller received
  int non_finite_ = 0;        // consecutive updates
  double fetch_ms_ = 0;       // for the task
  std::string holdup_;        // the last one that was logged
  absl::Duration holdup_logged_at_ = -absl::InfiniteDuration();
  std::optional<SecureRound> secure_;
  std::optional<Heartbeat> heartbeat_;
};

absl::Status JoinedSite::Start() {
  if (!std::isfinite(options_.weight) ||
      (options_.weight < kWeightMin && options_.weight != 0)) {
    return absl::InvalidArgumentError(
        "a site's weight must be positive, or 0 if it has no data");
  }
  const FederationOptions& federation = connection_->options();
  for (absl::Duration waited;; waited += kJoinRetryDelay) {
    absl::Status found = connection_->Call("PollRound", poll_, task_);
    if (found.ok()) break;
    if (!absl::IsNotFound(found) ||
        waited >= absl::FromChrono(federation.timeout)) {
      return found;
    }
    if (waited == 4 * kJoinRetryDelay) {
      federation.log("waiting for the owner to create " + federation.name);
    }
    PARAMO_RETURN_IF_ERROR(connection_->Sleep(kJoinRetryDelay));
  }
  PARAMO_RETURN_IF_ERROR(AcceptDefinition());
  v1::PollRoundRequest first = poll_;
  first.set_kind(v1::PollRoundRequest::HEARTBEAT);
  PARAMO_RETURN_IF_ERROR(connection_->Call("PollRound", first, task_));
  if (task_.finished()) {
    federation.log("federation " + federation.name +
                   " has already finished; this site only gets its model");
  } else if (settings_.Caps(options_.weight)) {
    federation.log(absl::StrCat("this site's weight ", options_.weight,
                                " is capped at the federation's max_weight, ",
                                settings_.max_weight));
  }
  heartbeat_.emplace(*connection_, poll_);
  return absl::OkStatus();
}

absl::Status JoinedSite::AcceptDefinition() {
  const v1::FederationDefinition& definition = task_.definition();
  if (options_.accept) {
    const std::string refusal =
        options_.accept(definition.layout(), definition.description());
    if (!refusal.empty()) return absl::InvalidArgumentError(refusal);
  } else {
    PARAMO_RETURN_IF_ERROR(
        CompareLayouts(options_.layout, definition.layout()));
  }
  PARAMO_ASSIGN_OR_RETURN(parts_, ModelParts::Parse(definition));
  PARAMO_ASSIGN_OR_RETURN(Settings given, ParseSettings(definition.settings()));
  if (options_.require_secure && !given.secure) {
    return absl::FailedPreconditionError(
        "this site requires `secure`, but the federation was created without "
        "it");
  }
  if (options_.max_epsilon &&
      !(given.privacy && given.privacy->epsilon <= *options_.max_epsilon &&
        given.privacy->delta <= options_.max_delta)) {
    return absl::FailedPreconditionError(absl::StrCat(
        "this site requires `privacy` with epsilon <= ", *options_.max_epsilon,
        " and delta <= ", options_.max_delta, ", but the federation has ",
        Printable(definition.settings())));
  }
  settings_ = std::move(given);
  // With privacy, a site without data sends zeros, so that the other sites
  // cannot tell. In a secure sum, zeros would count as cover for the others.
  poll_.set_empty(options_.weight == 0 &&
                  (!settings_.privacy || settings_.secure));
  poll_.set_definition_id(task_.definition_id());
  return absl::OkStatus();
}

absl::StatusOr<SiteTask> JoinedSite::NextTask() {
  if (std::exchange(task_open_, false)) {
    PARAMO_RETURN_IF_ERROR(Withdraw().status());
  }
  PARAMO_RETURN_IF_ERROR(connection_->Call("PollRound", poll_, task_));
  LogHoldup();
  const v1::RoundPhase phase = task_.phase();
  if (task_.has_definition()) {
    PARAMO_RETURN_IF_ERROR(AcceptDefinition());
  } else if (task_.finished()) {
    return WithModel(SiteTask::Kind::kFinished);
  } else if (phase == v1::PHASE_UPDATE || phase == v1::PHASE_EVALUATE) {
    // A second update could mix with stored chunks of the first.
    const bool fresh = task_.round_id() != given_round_ && !poll_.empty();
    if (fresh && options_.weight != 0) {
      return WithModel(phase == v1::PHASE_UPDATE ? SiteTask::Kind::kTrain
                                                 : SiteTask::Kind::kEvaluate);
    }
    const std::vector<float> zeros(fresh ? parts_.update_size : 0);
    PARAMO_RETURN_IF_ERROR((fresh ? SendUpdate(zeros) : Withdraw()).status());
  } else if (phase != v1::PHASE_NONE) {
    PARAMO_RETURN_IF_ERROR(RunSecureStep());
  }
  return SiteTask();
}

void JoinedSite::LogHoldup() {
  const absl::Duration period =
      task_.holdup() == holdup_ ? absl::Minutes(10) : absl::Seconds(10);
  if (task_.holdup().empty() || clock_.Now() < holdup_logged_at_ + period) {
    return;
  }
  holdup_ = task_.holdup();
  holdup_logged_at_ = clock_.Now();
  connection_->options().log(holdup_);
}

absl::StatusOr<SiteTask> JoinedSite::WithModel(SiteTask::Kind kind) {
  const absl::Duration began = clock_.Now();
  if (model_version_ != task_.model_version()) {
    model_version_ = 0;
    v1::FetchModelRequest request;
    request.set_extended(options_.accept != nullptr);
    PARAMO_ASSIGN_OR_RETURN(model_version_,
                            connection_->FetchModel(request, model_));
    if (model_version_ != task_.model_version()) return SiteTask();
  }
  fetch_ms_ = absl::ToDoubleMilliseconds(clock_.Now() - began);
  task_open_ = kind != SiteTask::Kind::kFinished;
  given_round_ = task_.round_id();
  return SiteTask{kind, task_.round(), model_.values, task_.site_settings()};
}

absl::Status JoinedSite::RunSecureStep() {
  const v1::RoundPhase phase = task_.phase();
  if (settings_.secure && (!secure_ || secure_->id() != task_.round_id())) {
    secure_.emplace(*settings_.secure, task_);
  }
  if (!secure_) return Withdraw().status();
  v1::ContributeRequest request;
  v1::SiteContribution& out = *request.mutable_contribution();
  const absl::Status step =
      phase == v1::PHASE_KEYS     ? secure_->Advertise(task_, out)
      : phase == v1::PHASE_SHARES ? secure_->Share(task_, out)
                                  : secure_->Reveal(task_, out);
  if (step.ok()) return Send(std::move(request)).status();
  Warn(step.message());
  return Withdraw().status();
}

Status JoinedSite::TakeTask(v1::RoundPhase phase) {
  if (task_.phase() == phase && std::exchange(task_open_, false)) return {};
  return {Code::kFailedPrecondition,
          "this site has no such task; it responds once to each task"};
}

absl::StatusOr<bool> JoinedSite::SendUpdate(std::span<const float> update) {
  std::vector<float> restricted;
  if (!parts_.statistics.empty() || !parts_.constants.empty()) {
    restricted = RestrictUpdate(settings_, parts_, update);
    update = restricted;
  }
  return settings_.secure ? SendMasked(update)
                          : Send({}, std::as_bytes(update));
}

// The coordinator cannot inspect a masked update, so the site checks it.
absl::StatusOr<bool> JoinedSite::SendMasked(std::span<const float> update) {
  if (!secure_) return Withdraw();
  if (!std::all_of(update.begin(), update.end(),
                   [](float value) { return std::isfinite(value); })) {
    return Withdraw(Upload::NON_FINITE);
  }
  std::vector<uint32_t> words;
  const double weight = settings_.Weight(options_.weight);
  const size_t cut =
      EncodeUpdate(settings_, parts_, weight, task_, update, words);
  if (cut > 0) {
    Warn(absl::StrCat(cut, " values of the update were cut to secure.range, ",
                      settings_.secure->range));
  }
  const absl::Status masked = secure_->Mask(task_, words);
  v1::ContributeRequest request;
  request.mutable_contribution()->set_cut(cut > 0);
  if (masked.ok()) return Send(request, std::as_bytes(std::span(words)));
  Warn(masked.message());
  return Withdraw();
}

absl::StatusOr<bool> JoinedSite::Send(v1::ContributeRequest request,
                                      std::span<const std::byte> values) {
  request.set_federation(poll_.federation());
  *request.mutable_site() = poll_.site();
  request.set_round_id(task_.round_id());
  request.set_phase(task_.phase());
  request.set_fetch_ms(std::exchange(fetch_ms_, 0));
  request.mutable_contribution()->set_weight(
      settings_.privacy && options_.weight != 0 ? 1 : options_.weight);
  request.mutable_contribution()->set_extended(true);
  request.mutable_contribution()->set_excess(
      task_.phase() == v1::PHASE_SHARES || task_.excess());
  request.set_parameters(values.size() / sizeof(float));
  Upload reply;
  for (bool may_send = values.size() <= kSmallUpdateBytes;
       reply.verdict() == Upload::CONTINUE; may_send = true) {
    request.set_offset(reply.offset());
    if (may_send) CopyChunk(values, reply.offset(), *request.mutable_values());
    PARAMO_RETURN_IF_ERROR(connection_->Call("Contribute", request, reply));
  }
  if (!reply.warning().empty()) Warn(reply.warning());
  const Upload::Verdict verdict = reply.verdict();
  if (task_.phase() == v1::PHASE_UPDATE) {
    non_finite_ = verdict == Upload::NON_FINITE ? non_finite_ + 1 : 0;
    if (non_finite_ >= kNonFiniteMax) {
      return absl::OutOfRangeError(
          absl::StrCat("this site's last ", non_finite_,
                       " updates had a NaN or an infinity; lower the learning "
                       "rate or check the data"));
    }
  }
  if (verdict == Upload::ACCEPTED || verdict == Upload::DUPLICATE) return true;
  if (request.withdraw() != Upload::WITHDRAWN) {
    Warn("this site's contribution was rejected as " +
         absl::AsciiStrToLower(Upload::Verdict_Name(verdict)));
  }
  return false;
}

absl::StatusOr<bool> JoinedSite::Withdraw(Upload::Verdict cause) {
  v1::ContributeRequest request;
  request.set_withdraw(cause);
  return Send(std::move(request));
}

}  // namespace
}  // namespace paramo::federated

namespace paramo {

Result<std::unique_ptr<Site>> Site::Join(FederationOptions federation,
                                         SiteOptions options) {
  auto connection = federated::Connection::Open(std::move(federation));
  PARAMO_RETURN_IF_ERROR(federated::PublicStatus(connection.status()));
  auto site = std::make_unique<federated::JoinedSite>(*std::move(connection),
                                                      std::move(options));
  PARAMO_RETURN_IF_ERROR(federated::PublicStatus(site->Start()));
  return std::unique_ptr<Site>(std::move(site));
}

}  // namespace paramo
