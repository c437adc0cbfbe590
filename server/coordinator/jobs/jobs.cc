#include "server/coordinator/jobs/jobs.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/rendezvous.pb.h"
#include "server/coordinator/jobs/definition.h"
#include "server/coordinator/jobs/job_spec.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

// A session costs one write per this many; a restart skips what was left.
constexpr uint64_t kSessionBlock = 1024;

// Ends a message about live workers, some of which may in fact be dead.
std::string ExplainLease(const Job& job) {
  return absl::StrCat(
      "; a killed worker counts until its lease of ",
      absl::FormatDuration(absl::Milliseconds(job.spec().lease_ms())),
      " has ended");
}

// Whether a worker whose spec has `difference` may take part in `job`.
absl::Status CheckMayOpen(const Job& job, const std::string& difference) {
  const std::string& name = job.spec().name();
  if (job.over()) {
    return absl::AlreadyExistsError(absl::StrCat(
        "job ", name, " is over, but some of its workers are still running",
        ExplainLease(job)));
  }
  if (job.IsFinishing()) {
    return absl::UnavailableError(absl::StrCat(
        "the previous run of job ", name,
        " has read all its data, but some of its workers are still running"));
  }
  if (difference.empty()) return absl::OkStatus();
  const std::string start = absl::StrCat("job ", name, " differs: ");
  const std::string remedy = absl::StrCat(
      "; finish it with its earlier settings, choose another name, or discard "
      "its progress with `paramo job delete ",
      name, "`");
  // A response has a limit, and the remedy must fit within it.
  constexpr absl::string_view kCut = "...";
  const size_t fixed = start.size() + kCut.size() + remedy.size();
  const size_t room = kErrorBytesMax - std::min(fixed, kErrorBytesMax);
  return absl::AlreadyExistsError(
      absl::StrCat(start, difference.substr(0, room),
                   difference.size() > room ? kCut : "", remedy));
}

absl::Status RefuseOtherData(const std::string& name, const Definition& job,
                             const Definition& worker) {
  return absl::AlreadyExistsError(absl::StrCat(
      "this worker's data differ from those of job ", name,
      job.DescribeFiles(worker),
      "; give every worker the same complete data, or end the job with "
      "`paramo job stop ",
      name, "`"));
}

// Whether a job with the spec `wanted` can continue the steps of `job`. Data
// that the coordinator leases is planned for one number of workers.
bool CanResize(const Job& job, const v1::JobSpec& wanted) {
  if ((job.over() && !job.IsSuspended()) || job.HasLiveMembers() ||
      job.undecided()) {
    return false;
  }
  if (HasData(job.spec()) &&
      !(job.IsSuspended() && wanted.workers() == job.spec().workers())) {
    return false;
  }
  v1::JobSpec resized = job.spec();
  resized.set_workers(wanted.workers());
  resized.set_lease_ms(wanted.lease_ms());
  return DescribeDifference(resized, wanted).empty();
}

void CopyLease(const v1::JobSpec& from, v1::JobSpec& to) {
  to.set_lease_ms(from.lease_ms());
  to.set_lease_is_default(from.lease_is_default());
}

// Whether `wanted` only shortens the default lease of `job`. Running workers
// keep their heartbeat interval, hence the lower bound. A longer lease would
// prolong the wait for dead workers.
bool ReplacesDefaultLease(const Job& job, const v1::JobSpec& wanted) {
  if (job.over() || !job.spec().lease_is_default() ||
      wanted.lease_is_default() || wanted.lease_ms() > job.spec().lease_ms() ||
      absl::Milliseconds(wanted.lease_ms()) < kBaseWorkerLease) {
    return false;
  }
  v1::JobSpec replaced = job.spec();
  CopyLease(wanted, replaced);
  return DescribeDifference(replaced, wanted).empty();
}

// Whether the unfinished jobs are close to kMembersMax. The margin covers the
// workers that join before the servers have applied the next state.
bool IsShortOfMembers(const v1::ClusterState& state) {
  size_t members = 0;
  for (const v1::JobState& job : state.jobs()) {
    if (job.phase() < v1::JOB_PHASE_DONE) members += job.members_size();
  }
  return members >= kMembersMax - kMembersMax / 16;
}

}  // namespace

Jobs::Jobs(Changes& changes, absl::Duration default_lease)
    : changes_(changes),
      default_lease_(default_lease),
      ids_("next/job", /*block=*/1, changes),
      sessions_("sessions/next", kSessionBlock, changes) {}

absl::Status Jobs::LoadSpec(absl::string_view rest, absl::string_view value) {
  std::vector<std::string> path = absl::StrSplit(rest, '/');
  uint32_t id = 0;
  v1::JobSpec spec;
  if (path.size() != 2 || !absl::SimpleAtoi(path[0], &id) ||
      !spec.ParseFromArray(value.data(), static_cast<int>(value.size())) ||
      !NormaliseJobSpec(&spec).ok()) {
    return absl::DataLossError(absl::StrCat("unreadable entry jobs/", rest));
  }
  jobs_[id] = std::make_unique<Job>(id, spec, changes_);
  return absl::OkStatus();
}

absl::Status Jobs::LoadPart(absl::string_view rest, absl::string_view value) {
  std::vector<std::string> path = absl::StrSplit(rest, '/');
  uint32_t id = 0;
  if (path.size() < 2 || !absl::SimpleAtoi(path[0], &id)) {
    return absl::DataLossError(absl::StrCat("unreadable entry jobs/", rest));
  }
  if (jobs_.count(id) == 0) {
    // A job may take several transactions to make or to forget, and a crash
    // leaves some of them. Nobody was told that it exists, or it was over.
    changes_.Delete(absl::StrCat("jobs/", rest));
    return absl::OkStatus();
  }
  Job& job = *jobs_.at(id);
  if (path[1] == "state") return job.LoadState(value);
  if (path[1] == "data") return job.LoadData(value);
  if (path[1] == "worker") return job.LoadWorker(value);
  if (path[1] == "gone") return job.LoadGone(value);
  return absl::DataLossError(absl::StrCat("unknown entry jobs/", rest));
}

void Jobs::Resume(absl::Duration now) {
  for (const auto& [id, job] : jobs_) job->Resume(now);
}

absl::Status Jobs::Create(const v1::JobSpec& spec, v1::CreateJobReply* reply) {
  v1::JobSpec wanted = spec;
  if (spec.lease_ms() == 0 || spec.lease_is_default()) FillLease(wanted);
  PARAMO_RETURN_IF_ERROR(NormaliseJobSpec(&wanted));
  absl::StatusOr<Job*> there = Find(wanted.name());
  WorkerClock clock = 0;
  std::optional<std::string> data;
  bool continues_stopped = false;
  uint32_t first_job = 0;
  if (there.ok()) {
    Job& job = **there;
    const Definition stored = SplitDefinition(job.spec().definition());
    const Definition own = SplitDefinition(wanted.definition());
    const bool has_other_data = stored.DiffersOnlyInData(own);
    if (!job.over() && has_other_data) {
      return RefuseOtherData(wanted.name(), stored, own);
    }
    if (ReplacesDefaultLease(job, wanted)) job.SetLease(wanted.lease_ms());
    std::string difference = DescribeDifference(job.spec(), wanted);
    const bool replaced = job.over() ? !job.HasLiveMembers()
                                     : job.IsAbandoned() && !difference.empty();
    if (!has_other_data &&
        (difference.empty() ? job.IsSuspended() : CanResize(job, wanted))) {
      continues_stopped = job.IsSuspended();
      clock = job.NextClock();
      first_job = job.first_job();
      if (HasData(job.spec())) {
        const v1::JobSpec asked = std::exchange(wanted, job.spec());
        CopyLease(asked, wanted);
        data = job.data().Serialise();
      }
    } else if (!replaced) {
      PARAMO_RETURN_IF_ERROR(CheckMayOpen(job, difference));
      if (HasData(wanted) && !HasData(job.spec())) job.SetData(wanted);
      reply->set_job(job.id());
      reply->set_created(false);
      return absl::OkStatus();
    }
    Forget(job);
  }
  if (jobs_.size() >= kJobsMax && !ForgetOldest()) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "the cluster has its ", kJobsMax, " jobs; stop one first"));
  }
  uint32_t id = static_cast<uint32_t>(ids_.Take());
  jobs_[id] = std::make_unique<Job>(id, wanted, changes_);
  jobs_[id]->ContinueAt(clock);
  jobs_[id]->set_first_job(first_job);
  if (data.has_value()) PARAMO_RETURN_IF_ERROR(jobs_[id]->LoadData(*data));
  jobs_[id]->StoreAll();
  reply->set_job(id);
  reply->set_created(!continues_stopped);
  return absl::OkStatus();
}

void Jobs::FillLease(v1::JobSpec& wanted) const {
  const absl::StatusOr<Job*> job = Find(wanted.name());
  if (job.ok() && (!(*job)->over() || (*job)->IsSuspended())) {
    CopyLease((*job)->spec(), wanted);
    return;
  }
  wanted.set_lease_ms(absl::ToInt64Milliseconds(default_lease_));
  wanted.set_lease_is_default(true);
}

absl::Duration Jobs::ChooseLease(const v1::GroupSpec& group) const {
  if (!group.joins_snapshots()) return default_lease_;
  v1::JobSpec job;
  job.set_name(group.name());
  FillLease(job);
  // The members may yet replace that job with one that has the default.
  return std::max(absl::Milliseconds(job.lease_ms()), default_lease_) * 3 / 2;
}

absl::Status Jobs::Delete(absl::string_view name) {
  const bool was_listed =
      !HasLiveJob(name) && listings_.Erase(std::string(name));
  if (was_listed && !Find(name).ok()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(Job * job, Find(name));
  if (job->HasLiveMembers()) {
    return absl::FailedPreconditionError(
        absl::StrCat("job ", name, " has live workers; run `paramo job stop ",
                     name, "` and wait for them to leave", ExplainLease(*job)));
  }
  Forget(*job);
  return absl::OkStatus();
}

bool Jobs::HasLiveJob(absl::string_view name) const {
  const absl::StatusOr<Job*> job = Find(name);
  return job.ok() && (*job)->HasLiveMembers();
}

absl::Status Jobs::Describe(absl::string_view name, absl::Duration now,
                            v1::JobReport* report) const {
  const Job* job = listings_.Find(std::string(name));
  if (job == nullptr || HasLiveJob(name)) {
    PARAMO_ASSIGN_OR_RETURN(job, Find(name));
  } else {
    report->set_is_listing(true);
  }
  job->FillReport(now, report);
  return absl::OkStatus();
}

absl::Status Jobs::Stop(absl::string_view name, absl::Duration now) {
  if (Job* listing = listings_.Find(std::string(name))) {
    // Beside a live job these are its spares, which would take over.
    absl::Status stopped = listing->Stop(now);
    if (!HasLiveJob(name)) return stopped;
  }
  PARAMO_ASSIGN_OR_RETURN(Job * job, Find(name));
  return job->Stop(now);
}

void Jobs::Forget(Job& job) {
  for (Barriers::Answer& answer : job.TakeAnswers()) {
    answers_.push_back(std::move(answer));
  }
  job.Erase();
  jobs_.erase(job.id());
}

bool Jobs::ForgetOldest() {
  for (auto it = jobs_.begin(); it != jobs_.end(); ++it) {
    if (!it->second->over() || it->second->HasLiveMembers()) continue;
    LogInfo("forgetting job %s, which is over", it->second->spec().name());
    Forget(*it->second);
    return true;
  }
  return false;
}

absl::Status Jobs::CheckRoomForMember() {
  while (true) {
    size_t members = 0;
    for (const auto& [id, job] : jobs_) members += job->member_count();
    if (members < kMembersMax) return absl::OkStatus();
    if (!ForgetOldest()) break;
  }
  return absl::ResourceExhaustedError(
      absl::StrCat("the cluster has its ", kMembersMax, " job members"));
}

absl::StatusOr<Job*> Jobs::Find(absl::string_view name) const {
  PARAMO_RETURN_IF_ERROR(ValidateName("job name", name));
  const std::string of_model = absl::StrCat(name, "-job");
  bool is_model = listings_.Find(of_model) != nullptr;
  for (const auto& [id, job] : jobs_) {
    if (job->spec().name() == std::string(name.data(), name.size())) {
      return job.get();
    }
    is_model |= job->spec().name() == of_model;
  }
  if (is_model) {
    return absl::NotFoundError(absl::StrCat("no job is named ", name,
                                            "; did you mean ", of_model, "?"));
  }
  return absl::NotFoundError(absl::StrCat(
      "no job is named ", name, "; `paramo job list` shows those there are"));
}

absl::StatusOr<Job*> Jobs::Find(uint32_t id) const {
  auto it = jobs_.find(id);
  if (it != jobs_.end()) return it->second.get();
  return absl::NotFoundError(absl::StrCat("there is no job ", id));
}

void Jobs::Tick(absl::Duration now, const OpenRoundOf& open_round) {
  for (auto& [id, job] : jobs_) {
    if (job->retired()) continue;
    job->NoteOpenRound(open_round(id));
    job->Tick(now);
    const Job* listing = listings_.Find(job->spec().name());
    if (listing && !listing->HasLiveMembers() && job->HasLiveMembers()) {
      listings_.Erase(job->spec().name());  // it would hide how this job ends
    }
  }
  listings_.Tick(now);
}

void Jobs::ExcuseSilence(absl::Duration until) {
  for (auto& [id, job] : jobs_) job->ExcuseSilence(until);
  listings_.ForEach([until](Job& listing) { listing.ExcuseSilence(until); });
}

void Jobs::StoreChangedData() {
  for (auto& [id, job] : jobs_) job->StoreChangedData();
}

void Jobs::Ask(uint64_t version) {
  for (auto& [id, job] : jobs_) job->Ask(version);
}

void Jobs::Decide(const OpenRoundOf& open_round,
                  const std::function<bool(uint64_t version)>& applied) {
  for (auto& [id, job] : jobs_) {
    if (job->asked_version() == 0 || !applied(job->asked_version())) continue;
    job->NoteOpenRound(open_round(id));
    job->Decide();
  }
}

bool Jobs::undecided() const {
  return std::any_of(jobs_.begin(), jobs_.end(),
                     [](const auto& job) { return job.second->undecided(); });
}

// The predecessor of each rank stays listed for as long as there is room.
void Jobs::ForgetFormerMembers(const v1::ClusterState& applied) {
  if (std::exchange(forgotten_at_version_, applied.version()) ==
      applied.version()) {
    return;
  }
  const Job::Keep keep = IsShortOfMembers(applied)
                             ? Job::Keep::kNone
                             : Job::Keep::kLatestOfEachRank;
  for (const v1::JobState& state : applied.jobs()) {
    const auto found = jobs_.find(state.id());
    if (found != jobs_.end()) found->second->ForgetFormerMembers(state, keep);
  }
}

void Jobs::Close() {
  for (const auto& [id, job] : jobs_) job->Close();
}

std::vector<Barriers::Answer> Jobs::TakeAnswers() {
  std::vector<Barriers::Answer> all = std::exchange(answers_, {});
  for (const auto& [id, job] : jobs_) {
    for (Barriers::Answer& answer : job->TakeAnswers()) {
      all.push_back(std::move(answer));
    }
  }
  return all;
}

void Jobs::FillState(v1::ClusterState* state) const {
  for (const auto& [id, job] : jobs_) {
    if (job->member_count() > 0 && !job->retired())
      job->FillState(state->add_jobs());
  }
}

void Jobs::FillList(absl::Duration now, v1::ListJobsReply* reply) const {
  federations_.Fill(now, *reply);
  for (const auto& [id, job] : jobs_) {
    v1::JobReport* report = reply->add_jobs();
    job->FillReport(now, report);
    report->mutable_spec()->clear_definition();  // may be 256 KiB each
  }
  listings_.ForEach([&](const Job& listing) {
    if (HasLiveJob(listing.spec().name())) return;
    v1::JobReport* report = reply->add_jobs();
    listing.FillReport(now, report);
    report->set_is_listing(true);
  });
}

void Jobs::FillActive(absl::Duration now, std::set<uint32_t>& ids,
                      v1::ListJobsReply& reply) const {
  federations_.Fill(now, reply);
  const std::set<uint32_t> before = std::exchange(ids, {});
  const auto add = [&](const Job& job, bool is_listing) {
    if (!job.HasLiveMembers() && !before.contains(job.id())) return;
    if (job.HasLiveMembers()) ids.insert(job.id());
    v1::JobReport& report = *reply.add_jobs();
    job.FillReport(now, &report);
    report.set_is_listing(is_listing);
  };
  for (const auto& [id, job] : jobs_) add(*job, /*is_listing=*/false);
  listings_.ForEach([&](const Job& listing) {
    if (!HasLiveJob(listing.spec().name())) add(listing, /*is_listing=*/true);
  });
}

}  // namespace paramo
