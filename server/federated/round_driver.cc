#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/federated/excess.h"
#include "common/federated/limits.h"
#include "common/update/finite.h"
#include "server/federated/aggregate.h"
#include "server/federated/round_driver_internal.h"
#include "server/federated/server_step.h"
#include "server/federated/warnings.h"

namespace paramo::federated {
namespace {

constexpr int kHistoryMax = 256;
constexpr size_t kUploadsMax = 32;  // x 2 MiB in the coordinator's memory
// An upload that is silent for this long stops holding up others.
constexpr absl::Duration kUploadStall = absl::Seconds(5);
constexpr absl::Duration kPauseAfterAbort = absl::Seconds(1);
// After a failover, the first sites to reconnect must not form a cohort alone.
constexpr absl::Duration kReconnectTime = absl::Seconds(6);  // 2 heartbeats
constexpr absl::Duration kShortageAfter = absl::Seconds(3);

std::string SiteSettingsOf(const v1::SiteSchedule& schedule, uint64_t round) {
  std::optional<uint64_t> latest;
  for (const auto& entry : schedule.from_round()) {
    if (entry.first <= round && entry.first >= latest) latest = entry.first;
  }
  return latest ? schedule.from_round().at(*latest) : "";
}

}  // namespace

RoundDriver::RoundDriver(Settings settings, ModelParts parts,
                         DurableState& state, SitePool& sites,
                         BlobTable updates)
    : settings_(std::move(settings)),
      parts_(std::move(parts)),
      state_(state),
      sites_(sites),
      store_(std::move(updates)) {
  if (!settings_.privacy) return;
  round_loss_ =
      ComputeRoundLoss(settings_.sampling_rate(), settings_.privacy->noise);
}

absl::Status RoundDriver::Load() {
  PARAMO_RETURN_IF_ERROR(store_.Load());
  if (status().rounds() > 0 || state_.record.has_round()) {
    reconnected_at_ = kReconnectTime;
  }
  // An idle federation is unloaded, so the shortage may be an old one.
  if (!status().history().empty()) idle_since_ = -kShortageAfter;
  if (!state_.record.has_round()) {
    PARAMO_RETURN_IF_ERROR(state_.Commit());
    return store_.Clear();
  }
  round_.emplace(settings_, state_.record.round());
  const absl::Status replayed = store_.Replay(*round_);
  return absl::IsDataLoss(replayed) ? EndRound(replayed) : replayed;
}

absl::Status RoundDriver::Tick(absl::Duration now) {
  now_ = now;
  std::erase_if(uploading_, [&](const auto& upload) {
    return now - upload.second > kUploadStall;
  });
  if (round_ && !round_->closed() && PhaseIsOver()) {
    const absl::Status advanced = round_->Advance();
    PARAMO_RETURN_IF_ERROR(advanced.ok() ? CommitPhase() : EndRound(advanced));
  }
  if (round_ && round_->closed()) {
    absl::Status applied = Apply();
    if (absl::IsUnavailable(applied)) return applied;
    PARAMO_RETURN_IF_ERROR(EndRound(applied));
  }
  return MayOpen() ? OpenRound() : absl::OkStatus();
}

bool RoundDriver::OverBudget() const {
  const std::optional<PrivacySettings>& privacy = settings_.privacy;
  return privacy && ComputeEpsilon(Compose(state_.spent(), round_loss_),
                                   privacy->delta) > privacy->epsilon;
}

bool RoundDriver::finished() const {
  return !round_ && !state_.checkpoint.evaluation_due() &&
         (status().rounds() >= settings_.rounds || OverBudget() ||
          state_.checkpoint.stopped());
}

const char* RoundDriver::state_name() const {
  if (!finished()) return round_ ? "running" : "waiting";
  if (status().rounds() >= settings_.rounds) return "done";
  return OverBudget() ? "budget_spent" : "stopped";
}

std::string RoundDriver::DescribeShortage() const {
  const size_t available = sites_.CountAvailable();
  if (round_ || finished() || available >= SitesNeeded() ||
      now_ - idle_since_ < kShortageAfter) {
    return "";
  }
  const size_t empty = sites_.CountEmpty();
  return absl::StrCat(
      "round ", status().rounds() + 1, " is waiting for sites: ", available,
      " ready, ", SitesNeeded(), " needed, ",
      sites_.CountConnected() - available - empty,
      " still busy with an earlier task, ", empty, " without data");
}

// A checkpoint has a state only from here until the next round has ended.
void RoundDriver::AwaitMinSites() { status().set_state("waiting"); }

// Sites without data count towards min_sites.
size_t RoundDriver::SitesNeeded() const {
  if (state_.checkpoint.evaluation_due()) return 0;
  const size_t empty = sites_.CountEmpty();
  const bool starts = status().history().empty() || !status().state().empty();
  const size_t first = starts ? settings_.min_sites : 0;
  return std::max(settings_.Quorum(empty), first - std::min(first, empty));
}

bool RoundDriver::MayOpen() const {
  if (round_ || finished() || now_ < next_round_at_) return false;
  const size_t available = sites_.CountAvailable();
  const bool complete = available + sites_.CountEmpty() >= settings_.sites;
  return (complete || now_ >= reconnected_at_) && available >= SitesNeeded();
}

std::vector<v1::SiteId> RoundDriver::SampleCohort() const {
  const bool everybody = settings_.per_round == settings_.sites;
  const size_t count = everybody ? kSitesMax : settings_.per_round;
  if (!settings_.seed) return sites_.Sample(/*rate=*/1, count);
  // A repeated round draws anew, and leaves the later rounds' lots unchanged.
  const uint64_t number = status().rounds() + 1;
  const auto repeats =
      std::ranges::count(status().history(), number, &v1::RoundSummary::round);
  std::vector<v1::SiteId> cohort = sites_.Sample(
      /*rate=*/1, count,
      absl::StrCat(*settings_.seed, " ", number, " ", repeats));
  if (!settings_.secure) return cohort;
  // The ring must stay unpredictable. Its order does not change the sum.
  KeyStream random(RandomSecret());
  for (size_t i = cohort.size(); i > 1; --i) {
    const auto other = static_cast<size_t>(random.Uniform() * i);
    cohort[i - 1].Swap(&cohort[std::min(other, i - 1)]);
  }
  return cohort;
}

// A private round is charged before any site learns of it.
absl::Status RoundDriver::OpenRound() {
  v1::RoundPhase phase = settings_.secure ? v1::PHASE_KEYS : v1::PHASE_UPDATE;
  std::vector<v1::SiteId> cohort;
  if (state_.checkpoint.evaluation_due()) {
    phase = v1::PHASE_EVALUATE;
    cohort = sites_.Sample(/*rate=*/1, kSitesMax);
  } else if (settings_.privacy) {
    state_.set_spent(Compose(state_.spent(), round_loss_));
    cohort = sites_.Sample(settings_.sampling_rate(), kSitesMax);
  } else {
    cohort = SampleCohort();
  }
  v1::StoredRound stored = Round::Open(cohort, phase);
  stored.set_quorum(settings_.Quorum(sites_.CountEmpty()));
  stored.set_site_settings(
      SiteSettingsOf(state_.checkpoint.schedule(),
                     status().rounds() + (phase != v1::PHASE_EVALUATE)));
  round_.emplace(settings_, std::move(stored));
  return CommitPhase();
}

bool RoundDriver::PhaseIsOver() const {
  if (now_ - std::max(phase_began_, reconnected_at_) >= settings_.deadline) {
    return true;
  }
  for (size_t member = 0; member < round_->size(); ++member) {
    const v1::SiteId& site = round_->stored().members(member).site();
    if (round_->Awaits(member) && !sites_.IsGone(site, now_)) return false;
  }
  return true;
}

absl::Status RoundDriver::CommitPhase() {
  phase_began_ = now_;
  received_.clear();
  uploading_.clear();
  *state_.record.mutable_round() = round_->stored();
  return state_.Commit();
}

absl::Status RoundDriver::Apply() {
  if (round_->phase() == v1::PHASE_EVALUATE) {
    if (status().history().empty()) return absl::OkStatus();
    if (!SummarizeMetrics(*round_, *status().mutable_history()->rbegin())) {
      Warn(status(), "bad_metric",
           absl::StrCat("the sites' metrics have more than ", kMetricsMax,
                        " names; only the most common are reported"));
    }
    state_.KeepModel(parts_.size, settings_.ModelsKept(parts_.size));
    return absl::OkStatus();
  }
  size_t words = round_->Words(parts_.update_size);
  if (round_->HasExcess()) words += ExcessDigits::WordsFor(parts_);
  const Updates updates =
      store_.Read(*round_, words, [this] { return state_.CheckCurrent(); });
  PARAMO_ASSIGN_OR_RETURN(std::vector<double> update,
                          Aggregate(*round_, parts_, updates, state_.values));
  PARAMO_ASSIGN_OR_RETURN(state_.values,
                          ServerStep(settings_, parts_, status().rounds(),
                                     std::move(update), state_.values));
  return absl::OkStatus();
}

absl::Status RoundDriver::EndRound(const absl::Status& outcome) {
  if (round_->phase() == v1::PHASE_EVALUATE) {
    state_.checkpoint.set_evaluation_due(!outcome.ok());
  } else {
    Summarize(outcome);
  }
  if (outcome.ok()) WarnOfRound(*round_, state_.checkpoint);
  idle_since_ = now_;
  previous_ = std::exchange(round_, std::nullopt);
  state_.record.clear_round();
  PARAMO_RETURN_IF_ERROR(state_.Checkpoint());
  return store_.Clear();
}

void RoundDriver::Summarize(const absl::Status& outcome) {
  status().clear_state();
  auto& history = *status().mutable_history();
  if (history.size() >= kHistoryMax) history.erase(history.begin());
  const uint64_t number = status().rounds() + 1;
  v1::RoundSummary& summary = *history.Add();
  summary.set_round(number);
  summary.set_sampled(round_->size());
  summary.set_accepted(round_->Survivors(v1::PHASE_UPDATE).size());
  summary.set_error(std::string(outcome.message()));
  if (!outcome.ok()) {
    LogWarning("federation %s aborted round %d: %s", state_.name(), number,
               outcome.message());
    status().set_aborted(status().aborted() + 1);
    next_round_at_ = now_ + kPauseAfterAbort;
    return;
  }
  status().set_rounds(number);
  if (!round_->HasData()) {
    state_.checkpoint.set_empty_rounds(state_.checkpoint.empty_rounds() + 1);
  }
  const size_t every = settings_.evaluate_every;
  state_.checkpoint.set_evaluation_due(
      !settings_.privacy &&
      (number >= settings_.rounds || (every != 0 && number % every == 0)));
}

bool RoundDriver::FillTask(const v1::SiteId& site, v1::RoundTask& task) const {
  const auto member = round_ ? round_->Find(site) : std::nullopt;
  if (!member || !round_->Awaits(*member)) return false;
  round_->FillTask(*member, task);
  task.set_round(status().rounds() + (task.phase() != v1::PHASE_EVALUATE));
  return true;
}

bool RoundDriver::uploads_full() const {
  return uploading_.size() >= kUploadsMax;
}

absl::Status RoundDriver::Contribute(const v1::SiteId& site,
                                     const v1::ContributeRequest& request,
                                     v1::UploadReply& reply) {
  if (const std::optional<Verdict> refusal = Screen(site, request)) {
    reply.set_verdict(*refusal);
    return absl::OkStatus();
  }
  const size_t member = *round_->Find(site);
  v1::SiteContribution given = request.contribution();
  DropBadMetrics(given);
  reply.set_warning(given.ignored_metric());
  PARAMO_ASSIGN_OR_RETURN(const Verdict verdict,
                          Receive(member, request, given));
  reply.set_verdict(verdict);
  uploading_.erase(member);
  if (verdict == v1::UploadReply::CONTINUE) {
    reply.set_offset(received_[member]);
    uploading_[member] = now_;
  } else if (verdict == v1::UploadReply::ACCEPTED) {
    round_->Record(member, round_->phase(), given);
    return store_.WriteContribution(*round_, member, given);
  } else {
    round_->Drop(member);
  }
  return absl::OkStatus();
}

// Returns a verdict unless the current phase waits for this request.
std::optional<Verdict> RoundDriver::Screen(
    const v1::SiteId& site, const v1::ContributeRequest& request) const {
  const bool current = round_ && round_->id() == request.round_id();
  const std::optional<Round>& round = current ? round_ : previous_;
  if (!round || round->id() != request.round_id()) return v1::UploadReply::LATE;
  const std::optional<size_t> member = round->Find(site);
  if (!member) return v1::UploadReply::NOT_SAMPLED;
  if (round->Passed(*member, request.phase())) {
    return v1::UploadReply::DUPLICATE;
  }
  if (current && request.phase() == round->phase() && round->Awaits(*member)) {
    return std::nullopt;
  }
  return v1::UploadReply::LATE;
}

absl::StatusOr<Verdict> RoundDriver::Receive(
    size_t member, const v1::ContributeRequest& request,
    const v1::SiteContribution& given) {
  using Reply = v1::UploadReply;
  if (request.withdraw() == Reply::NON_FINITE) return Reply::NON_FINITE;
  if (request.withdraw() != Reply::CONTINUE) return Reply::WITHDRAWN;
  const Verdict verdict = round_->Check(member, round_->phase(), given);
  if (verdict != Reply::ACCEPTED || round_->phase() != v1::PHASE_UPDATE) {
    return verdict;
  }
  size_t parameters = round_->Words(parts_.update_size);
  if (given.excess()) parameters += ExcessDigits::WordsFor(parts_);
  if (request.parameters() != parameters) return Reply::MISSHAPEN;
  size_t& received = received_[member];
  if (request.values().empty() || request.offset() != received) {
    return Reply::CONTINUE;
  }
  const size_t count = std::min(kChunkValues, parameters - received);
  if (request.values().size() != count * sizeof(float)) return Reply::MISSHAPEN;
  const std::span<const float> values = AsValues(request.values());
  if (!AllFinite(values.data(), count)) return Reply::NON_FINITE;
  PARAMO_RETURN_IF_ERROR(store_.WriteChunk(*round_, member, received, values));
  received += count;
  return received < parameters ? Reply::CONTINUE : Reply::ACCEPTED;
}

}  // namespace paramo::federated
