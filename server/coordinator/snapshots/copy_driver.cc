#include "server/coordinator/snapshots/copy_driver.h"

#include <algorithm>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/snapshots/operations.h"

namespace paramo {
namespace {

constexpr int kCopiesMax = 16;
// How long a copy outlives its client's last request.
constexpr absl::Duration kCopyLease = absl::Seconds(30);

absl::Status CheckCopiedTables(const tls::Identity& caller,
                               const v1::StartCopyRequest& request,
                               const v1::ClusterState& state) {
  if (request.tables().empty()) {
    return absl::InvalidArgumentError("the copy names no tables");
  }
  std::map<uint32_t, std::string> name_of;
  std::map<std::string, uint32_t> admit_after;
  for (const v1::Table& table : state.tables()) {
    name_of[table.id()] = table.spec().name();
    admit_after[table.spec().name()] = table.spec().admit_after();
  }
  std::set<std::string> used;
  for (const v1::TableCopy& table : request.tables()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(table.target()));
    if (!IsStagingTableName(table.target())) {
      return absl::InvalidArgumentError(
          absl::StrCat(Printable(table.target()), " is not a staging table"));
    }
    const auto source = name_of.find(table.source_id());
    if (source == name_of.end() || !admit_after.contains(table.target())) {
      return absl::NotFoundError("a table was dropped during the copy");
    }
    PARAMO_RETURN_IF_ERROR(caller.CheckName(source->second));
    if (!used.insert(source->second).second ||
        !used.insert(table.target()).second) {
      return absl::InvalidArgumentError("the copy names a table twice");
    }
    if (admit_after[source->second] != admit_after[table.target()]) {
      return absl::FailedPreconditionError(
          absl::StrCat("the admit_after of table ", source->second,
                       " was altered as the copy began; copy again"));
    }
  }
  return absl::OkStatus();
}

// The model whose records are among the tables, or else one of the tables.
std::string NameCopiedModel(const v1::StartCopyRequest& request,
                            const v1::ClusterState& state) {
  std::set<uint32_t> sources;
  for (const v1::TableCopy& table : request.tables()) {
    sources.insert(table.source_id());
  }
  absl::string_view name;
  for (const v1::Table& table : state.tables()) {
    if (!sources.contains(table.id())) continue;
    name = table.spec().name();
    if (absl::ConsumeSuffix(&name, ".model")) break;
  }
  return std::string(name);
}

class CopySubject final : public CutSubject {
 public:
  CopySubject(const tls::Identity& caller, const v1::StartCopyRequest& request,
              v1::SnapshotProgress& progress)
      : caller_(caller), request_(request), progress_(progress) {}

  absl::Status Plan(const v1::ClusterState& state,
                    v1::CutRequest& request) override {
    PARAMO_RETURN_IF_ERROR(CheckCopiedTables(caller_, request_, state));
    v1::CapturePlan& plan = *request.mutable_plan();
    for (const v1::Shard& shard : state.shards()) {
      (*plan.mutable_shards())[shard.id()] = 0;
    }
    for (const v1::TableCopy& table : request_.tables()) {
      (*plan.mutable_tables())[table.source_id()] = false;
    }
    *request.mutable_copies() = request_.tables();
    return absl::OkStatus();
  }

  absl::Status Accept(const Core& /*core*/, const HeldState& held) override {
    const auto group = held.pauses.find(request_.group());
    if (group == held.pauses.end() || group->second) return absl::OkStatus();
    // Another hold does not help, because the wait for the groups is over.
    return absl::DeadlineExceededError(absl::StrCat(
        "the workers of ", group->first, " did not finish a step in time"));
  }

  void OnCut(const std::vector<v1::CutReply>& cuts) override {
    for (const v1::CutReply& cut : cuts) {
      for (const auto& [id, table] : cut.tables()) {
        progress_.set_rows_total(progress_.rows_total() + table.rows());
      }
    }
  }

 private:
  const tls::Identity& caller_;
  const v1::StartCopyRequest& request_;
  v1::SnapshotProgress& progress_;
};

}  // namespace

struct CopyDriver::Copy {
  tls::Identity caller;
  v1::StartCopyRequest request;
  std::string model;
  absl::Duration started_at;
  // Guarded by mu_.
  absl::Duration polled_at;
  bool cancelled = false;
  bool is_cancelled_by_operator = false;  // its client must not try again
  bool ended = false;  // the thread no longer takes the mutex
  v1::SnapshotProgress progress;
  std::jthread thread;
};

CopyDriver::CopyDriver(const Leadership& leadership, const Clock& clock,
                       Attempts& attempts, tls::CredentialsPtr tls)
    : leadership_(leadership),
      clock_(clock),
      attempts_(attempts),
      tls_(std::move(tls)) {}

CopyDriver::~CopyDriver() {
  std::map<uint64_t, std::unique_ptr<Copy>> copies;  // joined without the lock
  MutexLock lock(mu_);
  copies.swap(copies_);
  for (const auto& [id, copy] : copies) copy->cancelled = true;
  changed_.NotifyAll();
}

absl::Status CopyDriver::Start(const tls::Identity& caller,
                               const v1::StartCopyRequest& request,
                               const v1::ClusterState& state,
                               v1::CopyId& reply) {
  PARAMO_RETURN_IF_ERROR(CheckCopiedTables(caller, request, state));
  if (!request.group().empty()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(request.group()));
  }
  const absl::Duration now = clock_.Now();
  MutexLock lock(mu_);
  std::erase_if(copies_, [now](const auto& entry) {
    return entry.second->ended && now - entry.second->polled_at > kCopyLease;
  });
  const auto is_running = [](const auto& entry) {
    return !entry.second->ended;
  };
  if (std::ranges::count_if(copies_, is_running) >= kCopiesMax) {
    return absl::ResourceExhaustedError(
        absl::StrCat(kCopiesMax, " copies are running; try again later"));
  }
  const uint64_t id = MakeRandomId();
  Copy& copy = *(copies_[id] = std::make_unique<Copy>());
  copy.caller = caller;
  copy.request = request;
  copy.model = NameCopiedModel(request, state);
  copy.started_at = copy.polled_at = now;
  copy.thread = std::jthread([this, id, &copy] { Run(id, copy); });
  reply.set_id(id);
  return absl::OkStatus();
}

absl::Status CopyDriver::Poll(const tls::Identity& caller,
                              const v1::CopyId& request,
                              v1::SnapshotProgress& progress) {
  MutexLock lock(mu_);
  const auto found = copies_.find(request.id());
  if (found == copies_.end() ||
      found->second->caller.ToString() != caller.ToString()) {
    return absl::AbortedError("the coordinator does not know the copy");
  }
  Copy& copy = *found->second;
  copy.polled_at = clock_.Now();
  copy.cancelled |= request.cancel();
  if (request.cancel()) changed_.NotifyAll();
  progress = copy.progress;
  return absl::OkStatus();
}

void CopyDriver::AddOperations(v1::ListOperationsReply& list) {
  const absl::Duration now = clock_.Now();
  MutexLock lock(mu_);
  for (const auto& [id, copy] : copies_) {
    if (copy->ended) continue;
    v1::Operation& operation = *list.add_operations();
    operation.set_id(id);
    operation.set_kind(v1::Operation::COPY);
    operation.set_name(copy->model);
    operation.set_prefix(copy->caller.prefix);
    operation.set_seconds(absl::ToDoubleSeconds(now - copy->started_at));
    *operation.mutable_progress() = copy->progress;
    operation.set_is_client_gone(now - copy->polled_at > kStalledAfter);
    operation.set_is_cancelled(copy->cancelled);
  }
}

absl::Status CopyDriver::Cancel(uint64_t id) {
  MutexLock lock(mu_);
  const auto found = copies_.find(id);
  if (found == copies_.end() || found->second->ended) {
    return absl::NotFoundError("the copy has ended");
  }
  found->second->cancelled = found->second->is_cancelled_by_operator = true;
  changed_.NotifyAll();
  return absl::OkStatus();
}

void CopyDriver::Run(uint64_t id, Copy& copy) {
  bool deposed = false;
  const CutContext context = {
      .clock = clock_,
      .attempts = attempts_,
      .operation = id,
      .description = "a copy of a model",
      .caller = copy.caller,
      .tls = tls_,
      .with_core =
          std::bind_front(WithCore, std::cref(leadership_), std::ref(deposed)),
      .report = std::bind_front(&CopyDriver::Report, this, std::ref(copy))};
  v1::SnapshotProgress progress;
  CopySubject subject(copy.caller, copy.request, progress);
  absl::Status status;
  {
    PrimaryClaim claim(context);
    status = ClusterCut(context, id, claim, subject, progress).Run().status();
  }
  if (deposed || absl::IsDeadlineExceeded(status)) {
    if (!status.ok()) status = absl::AbortedError(status.message());
  }
  if (!status.ok()) LogWarning("copying tables: %s", ToString(status));
  MutexLock lock(mu_);
  if (copy.is_cancelled_by_operator) status = CancelledByOperator();
  progress.set_phase(status.ok() ? v1::SnapshotProgress::DONE
                                 : v1::SnapshotProgress::FAILED);
  progress.set_error_code(status.raw_code());
  progress.set_error(Printable(status.message(), kErrorBytesMax));
  copy.progress = progress;
  copy.ended = true;
}

absl::Status CopyDriver::Report(Copy& copy,
                                const v1::SnapshotProgress& progress,
                                absl::Duration wait) {
  if (!leadership_.Current().ok()) {
    return absl::AbortedError("the coordinator no longer leads");
  }
  const absl::Duration end = clock_.Now() + wait;
  MutexLock lock(mu_);
  copy.progress = progress;
  while (!copy.cancelled) {
    const absl::Duration now = clock_.Now();
    if (now - copy.polled_at > kCopyLease) {
      return absl::AbortedError("the client has stopped polling the copy");
    }
    if (now >= end) return absl::OkStatus();
    changed_.WaitFor(mu_, end - now);
  }
  return absl::AbortedError("the copy was stopped");
}

}  // namespace paramo
