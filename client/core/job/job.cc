#include "paramo/job.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/calls/errors.h"
#include "client/core/control/convert.h"
#include "client/core/job/job_core.h"
#include "client/core/lifetime/caller.h"
#include "paramo/v1/control.pb.h"

namespace paramo {

using client::CallOptions;
using client::FromAbsl;
using client::FromProto;
using client::RunBlocking;

inline namespace sdk {

Job::Job(std::unique_ptr<client::JobCore> core) : core_(std::move(core)) {}

Job::~Job() {
  client::RunTeardown([core = core_.release()] { delete core; });
}

Result<std::unique_ptr<Job>> Job::Join(Cluster& cluster,
                                       const std::string& name) {
  auto core = client::JobCore::Join(cluster.core(), name);
  if (!core.ok()) return core.status();
  return std::unique_ptr<Job>(new Job(*std::move(core)));
}

std::unique_ptr<Job> Job::List(Cluster& cluster, const std::string& name) {
  return std::unique_ptr<Job>(
      new Job(client::JobCore::List(cluster.core(), name)));
}

namespace {

Result<JobReport> DescribeJob(client::Core& core, const std::string& name) {
  auto report = core.control().DescribeJob(name, core.Deadline({}));
  if (!report.ok()) {
    return FromAbsl(report.status(), absl::StrCat("describe job ", name));
  }
  return FromProto(**report);
}

}  // namespace

Result<JobReport> Job::Find(Cluster& cluster, const std::string& name) {
  return DescribeJob(cluster.core(), name);
}

Status Job::Delete(Cluster& cluster, const std::string& name) {
  client::Core& core = cluster.core();
  return FromAbsl(core.control().DeleteJob(name, core.Deadline({})),
                  absl::StrCat("delete job ", name));
}

Status Job::Withdraw(Cluster& cluster, const std::string& name) {
  client::Core& core = cluster.core();
  return FromAbsl(core.control().WithdrawJob(name, core.Deadline({})),
                  absl::StrCat("delete job ", name));
}

Status Job::ReportStart(Cluster& cluster, const std::string& name,
                        const RunName& run) {
  return client::JobCore::ReportStart(cluster.core(), name, run);
}

Status Job::ReportEnd(Cluster& cluster, const std::string& name,
                      const RunName& run, const std::string& error) {
  return client::JobCore::ReportEnd(cluster.core(), name, run, error);
}

void Job::set_timeout(std::chrono::milliseconds timeout) {
  core_->set_timeout(timeout);
}

Status Job::SetData(uint64_t examples, uint32_t batch, uint32_t epochs) {
  return core_->SetData(examples, batch, epochs);
}

BatchFeed& Job::feed() { return core_->feed(); }
uint32_t Job::rank() const { return core_->rank(); }
uint64_t Job::first_clock() const { return core_->first_clock(); }
const JobSpec& Job::spec() const { return core_->spec(); }
JobPhase Job::phase() const { return core_->phase(); }
bool Job::member() const { return core_->member(); }
void Job::Report(const WorkerProgress& progress) { core_->Report(progress); }
StopVerdict Job::CheckStop(uint64_t step) { return core_->CheckStop(step); }
void Job::KeepProgress() { core_->KeepProgress(); }
void Job::ReportPlace(const WorkerPlace& place) { core_->ReportPlace(place); }
Status Job::NameRun(const std::string& model, const std::string& label) {
  return core_->NameRun({model, label});
}
Status Job::NameRun(const RunName& name) { return core_->NameRun(name); }
Status Job::ReportMetric(const std::string& name, double value,
                         std::optional<double> epoch) {
  return core_->ReportMetric(name, value, epoch);
}
WorkerState Job::SetState(WorkerState state) { return core_->SetState(state); }
Status Job::Leave(const std::string& error) {
  return core_->Leave(error, std::nullopt);
}
Status Job::Leave(const std::string& error, LeaveCause cause) {
  return core_->Leave(error, cause);
}

// ---- Steps ------------------------------------------------------------------

Future<Status> Job::PullAsync(std::span<const PullPart> parts, uint64_t clock,
                              std::chrono::milliseconds deadline,
                              const std::string& codec) {
  CallOptions call;
  call.clock = clock;
  call.deadline = deadline;
  call.codec = codec;
  return core_->Pull(parts, call);
}

Status Job::Pull(std::span<const PullPart> parts, uint64_t clock,
                 std::chrono::milliseconds deadline, const std::string& codec) {
  return RunBlocking([&] { return PullAsync(parts, clock, deadline, codec); });
}

Future<Result<PushAck>> Job::PushAsync(std::span<const PushPart> parts,
                                       const StepOptions& options) {
  return core_->Push(parts, options);
}

Result<PushAck> Job::Push(std::span<const PushPart> parts,
                          const StepOptions& options) {
  return RunBlocking([&] { return PushAsync(parts, options); });
}

PushPullFutures Job::PushPullAsync(std::span<const PushPart> pushes,
                                   std::span<const PullPart> pulls,
                                   const StepOptions& options) {
  return core_->PushPull(pushes, pulls, options);
}

// ---- Coordination -----------------------------------------------------------

Result<DataLeases> Job::LeaseData(std::span<const DataPosition> positions,
                                  uint32_t want) {
  return core_->LeaseData(positions, want, std::nullopt,
                          core_->core().Deadline({}));
}

Status Job::Barrier(const std::string& name,
                    std::chrono::milliseconds deadline) {
  return core_->Barrier(name, deadline);
}

Result<JobReport> Job::Describe() {
  return DescribeJob(core_->core(), spec().name);
}

}  // namespace sdk
}  // namespace paramo
