#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/federated/limits.h"
#include "common/hash/hash128.h"
#include "common/update/finite.h"
#include "server/federated/aggregator_internal.h"
#include "server/federated/server_step.h"
#include "server/federated/warnings.h"

namespace paramo::federated {
namespace {

constexpr int kDownloadsMax = 32;  // x 2 MiB in the coordinator's memory

absl::StatusOr<std::unique_ptr<Cluster>> ConnectToOwnCluster(const Host& host) {
  ConnectOptions options;
  options.addresses = host.endpoint().address;
  options.tls_dir = host.endpoint().tls_dir;
  options.log = [](const std::string& line) { LogWarning("%s", line); };
  auto cluster = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(StorageStatus(cluster.status()));
  return *std::move(cluster);
}

// Under this key, which no round reaches, the stored schedule has a hash of the
// last one that came with Create, so that repeating it does not undo Configure.
constexpr uint64_t kCreatedKey = UINT64_MAX;

// Replaces `stored` if Create has brought a new schedule, and returns whether.
bool AdoptSchedule(const v1::SiteSchedule& given, v1::SiteSchedule& stored) {
  if (given.from_round().empty()) return false;
  const std::map<uint64_t, std::string> sorted(given.from_round().begin(),
                                               given.from_round().end());
  std::string bytes;
  for (const auto& [round, text] : sorted) {
    absl::StrAppend(&bytes, round, " ", text.size(), " ", text);
  }
  const auto hash = absl::StrCat(HashBytes64(bytes.data(), bytes.size()));
  if ((*stored.mutable_from_round())[kCreatedKey] == hash) return false;
  stored = given;
  (*stored.mutable_from_round())[kCreatedKey] = hash;
  return true;
}

}  // namespace

Aggregator::Aggregator(MetricsRegistry& metrics,
                       std::unique_ptr<Cluster> cluster, DurableState state)
    : metrics_(metrics),
      cluster_(std::move(cluster)),
      state_(std::move(state)) {}

absl::StatusOr<std::unique_ptr<Aggregator>> Aggregator::Load(
    Host& host, MetricsRegistry& metrics, const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const int64_t term, host.CurrentTerm());
  PARAMO_ASSIGN_OR_RETURN(auto cluster, ConnectToOwnCluster(host));
  PARAMO_ASSIGN_OR_RETURN(BlobTable table,
                          BlobTable::Open(*cluster, StateTableName(name)));
  std::unique_ptr<Aggregator> self(new Aggregator(
      metrics, std::move(cluster), {host, term, name, std::move(table)}));
  PARAMO_RETURN_IF_ERROR(self->state_.Load());
  if (self->state_.exists()) PARAMO_RETURN_IF_ERROR(self->Start());
  return self;
}

absl::Status Aggregator::Delete(Host& host, const std::string& name) {
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectToOwnCluster(host));
  for (const auto& table : {UpdatesTableName(name), StateTableName(name)}) {
    const Status dropped = cluster->DropTable(table);
    if (dropped.code() == Code::kNotFound) continue;
    PARAMO_RETURN_IF_ERROR(StorageStatus(dropped));
  }
  return DurableState::Retire(host, name);
}

absl::Status Aggregator::Start() {
  PARAMO_ASSIGN_OR_RETURN(Settings settings,
                          ParseSettings(definition().settings()));
  auto parts = ModelParts::Parse(definition());
  if (!parts.ok() ||
      state_.values.size() != parts->size * StateArrays(settings)) {
    return absl::DataLossError("its checkpoint has the wrong size");
  }
  const std::string bytes = definition().SerializeAsString();
  definition_id_ = HashBytes64(bytes.data(), bytes.size());
  PARAMO_ASSIGN_OR_RETURN(
      BlobTable updates,
      BlobTable::Open(*cluster_, UpdatesTableName(state_.name())));
  now_ = absl::ZeroDuration();
  driver_.emplace(std::move(settings), *std::move(parts), state_, sites_,
                  std::move(updates));
  return driver_->Load();
}

absl::Status Aggregator::CheckHealth() const {
  return health_.ok() ? state_.CheckCurrent() : health_;
}

void Aggregator::Tick(absl::Duration elapsed) {
  now_ += elapsed;
  sites_.Expire(now_);
  if (exists()) health_.Update(driver_->Tick(now_));
}

std::optional<v1::JobReport> Aggregator::TakeReport() {
  if (!exists() || !times_.IsDue(now_)) return std::nullopt;
  const std::string& name = state_.name();
  const Settings& settings = driver_->settings();
  v1::JobReport report;
  report.set_is_federation(true);
  v1::JobSpec& spec = *report.mutable_spec();
  spec.set_name(name);
  spec.set_workers(settings.sites);
  spec.mutable_sync()->set_kind(v1::Sync::ROUND);
  spec.mutable_sync()->set_quorum(settings.Quorum(sites_.CountEmpty()));
  v1::JobState& state = *report.mutable_state();
  // No job has an id in the highest quarter.
  state.set_id(static_cast<uint32_t>(HashBytes64(name.data(), name.size())) |
               0xC0000000);
  state.set_name(name);
  *state.mutable_sync() = spec.sync();
  const bool has_begun =
      driver_->round() != nullptr || state_.checkpoint.status().rounds() > 0;
  state.set_phase(driver_->finished() ? v1::JOB_PHASE_DONE
                  : has_begun         ? v1::JOB_PHASE_RUNNING
                                      : v1::JOB_PHASE_WAITING);
  times_.Observe(driver_->round(), now_, report);
  return report;
}

Outcome Aggregator::Create(const v1::CreateFederationRequest& request,
                           const Settings& settings, v1::UploadReply& reply) {
  if (exists()) {
    reply.set_verdict(v1::UploadReply::DUPLICATE);
    return Reopen(request, settings, reply);
  }
  if (initial_.upload_id != request.upload_id()) {
    if (now_ < initial_.expires) return std::nullopt;  // another creator
    initial_ = {};
    initial_.upload_id = request.upload_id();
  }
  initial_.expires = now_ + kSiteTimeout;
  std::vector<float>& model = initial_.values;
  const std::span<const float> chunk = AsValues(request.values());
  if (request.offset() == model.size()) {
    model.insert(model.end(), chunk.begin(), chunk.end());
  }
  const size_t parameters =
      request.definition().parameters() + request.definition().extension();
  if (model.size() > parameters || !AllFinite(chunk.data(), chunk.size())) {
    initial_ = {};
    return absl::InvalidArgumentError(
        "the initial model has a NaN, an infinity or too many values");
  }
  reply.set_offset(model.size());
  if (model.size() < parameters) return absl::OkStatus();
  reply.set_verdict(v1::UploadReply::ACCEPTED);
  definition() = request.definition();
  AdoptSchedule(request.schedule(), *state_.checkpoint.mutable_schedule());
  state_.values = std::move(model);
  state_.values.resize(parameters * StateArrays(settings));
  health_ = state_.Checkpoint();
  if (health_.ok()) health_ = Start();
  if (health_.ok() && driver_->finished()) {
    reply.set_warning("the privacy budget of the name " + state_.name() +
                      " does not cover a round, so none will run");
  }
  return health_;
}

absl::Status Aggregator::Reopen(const v1::CreateFederationRequest& request,
                                const Settings& settings,
                                v1::UploadReply& reply) {
  const v1::FederationDefinition& given = request.definition();
  Settings allowed = driver_->settings();
  allowed.rounds = settings.rounds;
  allowed.deadline = settings.deadline;
  allowed.min_sites = settings.min_sites;
  // The default quorum follows min_sites. With privacy, delta rests on it.
  if (allowed.default_quorum && settings.default_quorum && !settings.privacy) {
    allowed.quorum = settings.quorum;
  }
  allowed.default_quorum = settings.default_quorum;
  // An owner or a stored federation may lack a description. The stored one
  // stays.
  const std::string& description = definition().description();
  const bool same_model = given.layout() == definition().layout() &&
                          given.parameters() == definition().parameters() &&
                          (given.description().empty() || description.empty() ||
                           given.description() == description);
  if (!same_model || settings != allowed) {
    return absl::AlreadyExistsError(absl::StrCat(
        "federation ", state_.name(), " exists with ",
        same_model ? "the settings " + definition().settings()
                   : "another model, or other kinds of tensors",
        "; only rounds, deadline and min_sites can change. Choose another "
        "name, or run `paramo federation delete ",
        state_.name(), "`"));
  }
  const bool was_finished = driver_->finished();
  bool changed = std::exchange(driver_->settings(), settings) != settings;
  if (changed) definition().set_settings(given.settings());
  changed |=
      AdoptSchedule(request.schedule(), *state_.checkpoint.mutable_schedule());
  changed |= state_.checkpoint.stopped();
  state_.checkpoint.clear_stopped();
  if (was_finished && !driver_->finished()) driver_->AwaitMinSites();
  v1::FederationStatus& status = *state_.checkpoint.mutable_status();
  changed |= status.mutable_warnings()->erase("rerun") != 0;
  if (was_finished && driver_->finished()) {
    reply.set_warning(absl::StrCat(
        "federation ", state_.name(), " had already finished after ",
        status.rounds(),
        " rounds, so create trained nothing and kept the earlier model; use "
        "another name, raise `rounds`, or delete the federation first"));
    Warn(status, "rerun", reply.warning());
    changed = true;
  }
  if (changed) health_ = state_.Checkpoint();
  return health_;
}

Outcome Aggregator::Configure(const v1::SiteSchedule& schedule) {
  auto& stored = *state_.checkpoint.mutable_schedule()->mutable_from_round();
  const auto created = stored.find(kCreatedKey);
  const std::string hash = created == stored.end() ? "" : created->second;
  stored = schedule.from_round();
  if (!hash.empty()) stored[kCreatedKey] = hash;
  return health_ = state_.Checkpoint();
}

Outcome Aggregator::Stop() {
  if (state_.checkpoint.stopped()) return absl::OkStatus();
  if (driver_->finished()) {
    return absl::FailedPreconditionError(
        absl::StrCat("federation ", state_.name(), " is over already"));
  }
  state_.checkpoint.set_stopped(true);
  return health_ = state_.Checkpoint();
}

Outcome Aggregator::Describe(const v1::DescribeFederationRequest& request,
                             absl::Duration waited,
                             v1::FederationStatus& reply) {
  if (request.known_version() == state_.version() && waited < kLongPollMax) {
    return std::nullopt;
  }
  reply = state_.checkpoint.status();
  reply.set_state(driver_->state_name());
  reply.set_sites(sites_.CountConnected());
  *reply.mutable_rejected() = state_.record.rejected();
  if (const auto& privacy = driver_->settings().privacy) {
    reply.set_epsilon(ComputeEpsilon(state_.spent(), privacy->delta));
  }
  for (const auto& kept : state_.checkpoint.kept()) {
    reply.add_kept_rounds(kept.round());
  }
  WarnOfCounts(state_.checkpoint, reply);
  const std::string shortage = driver_->DescribeShortage();
  if (!shortage.empty()) Warn(reply, "no_sites", shortage);
  if (!times_.warning().empty()) Warn(reply, "slow_sites", times_.warning());
  return absl::OkStatus();
}

Outcome Aggregator::Fetch(const v1::FetchModelRequest& request,
                          std::shared_ptr<void>& ticket,
                          v1::ModelChunk& reply) {
  if (downloads_.use_count() > kDownloadsMax) return std::nullopt;
  ticket = downloads_;
  const ModelParts& parts = driver_->parts();
  const size_t size = request.extended() ? parts.size : parts.base_size;
  const size_t offset = std::min<size_t>(request.offset(), size);
  const size_t count = std::min(kChunkValues, size - offset);
  const uint64_t rounds = state_.checkpoint.status().rounds();
  reply.set_version(state_.version());
  reply.set_parameters(size);
  reply.set_round(request.has_round() ? request.round() : rounds);
  if (request.with_layout()) {
    reply.set_layout(definition().layout());
    reply.set_description(definition().description());
  }
  std::vector<float> stored;
  const float* values = state_.values.data() + offset;
  if (reply.round() != rounds) {
    PARAMO_ASSIGN_OR_RETURN(const auto kept, FindKept(reply.round()));
    if (offset % kChunkValues != 0) {
      return absl::InvalidArgumentError("the offset must be that of a chunk");
    }
    auto read = state_.ReadKept(kept, offset, count);
    if (absl::IsUnavailable(read.status())) health_ = read.status();
    PARAMO_ASSIGN_OR_RETURN(stored, std::move(read));
    values = stored.data();
    reply.set_version(kept.version());
  }
  reply.mutable_values()->assign(reinterpret_cast<const char*>(values),
                                 count * sizeof(float));
  return absl::OkStatus();
}

absl::StatusOr<v1::FederationCheckpoint::KeptModel> Aggregator::FindKept(
    uint64_t round) const {
  for (const auto& kept : state_.checkpoint.kept()) {
    if (kept.round() == round) return kept;
  }
  return absl::OutOfRangeError(absl::StrCat(
      "the model of round ", round, " is not kept; there is that of round ",
      state_.checkpoint.status().rounds(), " and those of the last ",
      state_.checkpoint.kept_size(),
      " evaluated rounds (see `evaluate_every` and `keep_models`)"));
}

Outcome Aggregator::Poll(const v1::SiteId& site,
                         const v1::PollRoundRequest& request,
                         absl::Duration waited, v1::RoundTask& reply) {
  const bool wants_task = request.kind() == v1::PollRoundRequest::TASK;
  if (wants_task && request.definition_id() != definition_id_) {
    *reply.mutable_definition() = definition();
    reply.set_definition_id(definition_id_);
    return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(sites_.Hear(site, now_));
  // Under privacy, a site's times would reveal whether it was sampled.
  if (!driver_->settings().privacy) times_.Hear(site.name(), now_);
  if (request.kind() == v1::PollRoundRequest::LEAVE) {
    sites_.Leave(site);
    times_.Leave(site.name());
  }
  sites_.SetEmpty(site, request.empty());
  reply.set_finished(driver_->finished());
  if (!wants_task) return absl::OkStatus();
  reply.set_round(state_.checkpoint.status().rounds());
  reply.set_model_version(state_.version());
  const bool has_task = driver_->FillTask(site, reply);
  sites_.SetBusy(site, has_task);
  times_.NoteTask(site.name(), has_task, now_);
  reply.set_holdup(times_.Warns(site.name()) ? times_.warning() : "");
  const absl::Duration wait =
      std::min(kLongPollMax, absl::Milliseconds(request.wait_ms()));
  if (has_task || reply.finished() || waited >= wait) return absl::OkStatus();
  return std::nullopt;
}

Outcome Aggregator::Contribute(const v1::SiteId& site,
                               const v1::ContributeRequest& request,
                               v1::UploadReply& reply) {
  const bool asks = request.parameters() != 0 && request.values().empty();
  if (asks && driver_->uploads_full()) return std::nullopt;
  PARAMO_RETURN_IF_ERROR(sites_.Hear(site, now_));
  health_ = driver_->Contribute(site, request, reply);
  const bool is_last = reply.verdict() != v1::UploadReply::CONTINUE;
  times_.NoteContribution(site.name(), request, is_last, now_);
  if (health_.ok() && is_last) {
    sites_.SetBusy(site, false);
    Count(reply.verdict());
  }
  return health_;
}

void Aggregator::Count(Verdict verdict) {
  const std::string name =
      absl::AsciiStrToLower(v1::UploadReply::Verdict_Name(verdict));
  metrics_
      .AddCounter("paramo_federated_contributions_total",
                  "Contributions of sites to a round's phases, by verdict.",
                  {{"verdict", name}})
      .Add();
  if (verdict != v1::UploadReply::ACCEPTED) {
    ++(*state_.record.mutable_rejected())[name];
  }
}

}  // namespace paramo::federated
