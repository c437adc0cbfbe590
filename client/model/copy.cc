// Copies a model: creates staging tables, has the servers fill them from one
// cut, and publishes them. See docs/internals/snapshots.md.
#include <algorithm>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/core/core.h"
#include "client/model/erasure/late_erasures.h"
#include "client/model/names.h"
#include "client/model/operations.h"
#include "client/model/publication.h"
#include "client/model/table_batch.h"
#include "client/records/metadata.h"
#include "client/snapshot/results.h"
#include "client/snapshot/wait_log.h"
#include "common/base/status.h"
#include "common/snapshot/manifest.h"
#include "paramo/records.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::model {
namespace {

constexpr uint32_t kCopyAttemptsMax = 8;
constexpr absl::Duration kCopyPollPeriod = absl::Milliseconds(20);
constexpr absl::Duration kCopyRetryPause = absl::Milliseconds(50);  // doubles

// ABORTED means that another attempt may succeed. The destructor drops the
// staging tables unless they may have been published.
class CopyAttempt {
 public:
  CopyAttempt(Cluster& cluster, std::string target,
              const CopyModelOptions& options, uint32_t number)
      : cluster_(cluster),
        core_(cluster.core()),
        target_(std::move(target)),
        options_(options),
        number_(number) {}

  ~CopyAttempt() {
    std::vector<std::string> tables;
    tables.reserve(staged_.size());
    for (const auto& [source, staging] : staged_) tables.push_back(staging);
    DropTables(cluster_, tables).IgnoreError();
  }

  absl::Status Run(const std::string& source) {
    PARAMO_ASSIGN_OR_RETURN(const Catalog catalog,
                            Catalog::Open(cluster_, source));
    PARAMO_ASSIGN_OR_RETURN(const StoredModel model, catalog.Read(source));
    PARAMO_ASSIGN_OR_RETURN(const auto moves, Plan(catalog, model));
    PARAMO_RETURN_IF_ERROR(DropLeftovers(catalog));
    PARAMO_RETURN_IF_ERROR(Stage(moves));
    const Manifest& manifest = model.manifest;
    const bool built_in =
        manifest.origin == source && !manifest.worker_job.empty();
    request_.set_group(built_in ? manifest.worker_job : JobName(source));
    PARAMO_RETURN_IF_ERROR(erasures_.Begin());
    PARAMO_RETURN_IF_ERROR(CopyRows());
    PARAMO_RETURN_IF_ERROR(CheckUnchanged(model));
    if (!options_.moments) PARAMO_RETURN_IF_ERROR(MarkRun(source));
    PARAMO_RETURN_IF_ERROR(CheckPublication(cluster_, publication_).status());
    absl::Status status = erasures_.Publish(publication_);
    if (status.ok() || absl::IsUnavailable(status) ||
        absl::IsDeadlineExceeded(status)) {
      staged_.clear();
    }
    return status;
  }

 private:
  absl::Duration timeout() const { return core_.Deadline({}); }

  absl::StatusOr<std::vector<TableMove>> Plan(const Catalog& catalog,
                                              const StoredModel& model) {
    PARAMO_ASSIGN_OR_RETURN(auto moves, PlanMoves(catalog, model, target_));
    if (!options_.moments) {
      std::erase_if(moves, [](const TableMove& move) {
        return move.role == ModelTable::Role::kSteps;
      });
    }
    for (const TableMove& move : moves) publication_.tables[move.target] = 0;
    // A job left under this name would give the copy a wrong data position.
    publication_.jobs = {JobName(target_)};
    PARAMO_ASSIGN_OR_RETURN(const PublicationTerms terms,
                            CheckPublication(cluster_, publication_));
    prefix_ = terms.staging_prefix;
    return moves;
  }

  // Those of a client that was killed while it copied to the same target.
  absl::Status DropLeftovers(const Catalog& catalog) {
    std::vector<std::string> leftovers;
    for (const auto& [name, table] : catalog.tables()) {
      if (IsStagingFor(name, target_)) leftovers.push_back(name);
    }
    return DropTables(cluster_, leftovers);
  }

  // The coordinator's own specs also have the fields that the SDK lacks.
  absl::Status Stage(const std::vector<TableMove>& moves) {
    PARAMO_ASSIGN_OR_RETURN(const auto list,
                            core_.control().ListTables(timeout()));
    const uint64_t id = MakeStagingId(target_);
    std::vector<v1::TableSpec> specs;
    for (const TableMove& move : moves) {
      const auto source =
          std::ranges::find(list->tables(), move.source.id, &v1::Table::id);
      if (source == list->tables().end()) return SourceChanged();
      v1::TableSpec& spec = specs.emplace_back(source->spec());
      spec.set_name(StagingTableName(prefix_, id, request_.tables_size()));
      staged_[move.source.spec.name] = spec.name();
      erasures_.Add({move.source.spec.name, spec.name(), move.target});
      v1::TableCopy& copy = *request_.add_tables();
      copy.set_source_id(move.source.id);
      copy.set_target(spec.name());
      copy.set_moments(options_.moments ||
                       move.role != ModelTable::Role::kParameter);
    }
    PARAMO_ASSIGN_OR_RETURN(const auto ids, CreateTables(cluster_, specs));
    for (size_t i = 0; i < moves.size(); ++i) {
      publication_.tables[moves[i].target] = ids[i];
    }
    return absl::OkStatus();
  }

  absl::Status CopyRows() {
    const auto started = core_.control().StartCopy(request_, timeout());
    if (absl::IsUnavailable(started.status())) {
      return absl::AbortedError(started.status().message());
    }
    PARAMO_RETURN_IF_ERROR(started.status());
    v1::CopyId& copy = **started;
    client::WaitLog log(core_.clock(), "the copy to " + target_);
    while (true) {
      PARAMO_ASSIGN_OR_RETURN(const auto state,
                              core_.control().PollCopy(copy, timeout()));
      if (copy.cancel()) return absl::CancelledError("the copy was cancelled");
      if (state->phase() == v1::SnapshotProgress::DONE) return absl::OkStatus();
      if (state->phase() == v1::SnapshotProgress::FAILED) {
        return {static_cast<absl::StatusCode>(state->error_code()),
                state->error()};
      }
      log.Note(state->waiting_for());
      copy.set_cancel(!Report(*state));
      absl::SleepFor(kCopyPollPeriod);
    }
  }

  bool Report(const v1::SnapshotProgress& state) const {
    return !options_.progress ||
           options_.progress(
               {.phase = absl::AsciiStrToLower(
                    v1::SnapshotProgress::Phase_Name(state.phase())),
                .done = state.rows_done(),
                .total = state.rows_total(),
                .attempt = number_,
                .bytes_written = state.bytes_written(),
                .waiting_for = state.waiting_for()});
  }

  // A trainer may have added a table between the plan and the cut.
  absl::Status CheckUnchanged(const StoredModel& planned) {
    PARAMO_ASSIGN_OR_RETURN(const Catalog now, Catalog::Fetch(cluster_));
    const auto copied =
        Catalog(cluster_, now.tables(), staged_).Read(planned.info.name);
    if (absl::IsNotFound(copied.status())) return SourceChanged();
    PARAMO_RETURN_IF_ERROR(copied.status());
    PARAMO_RETURN_IF_ERROR(copied->damage);
    return copied->info.tables == planned.info.tables ? absl::OkStatus()
                                                      : SourceChanged();
  }

  // Tells the trainer to ignore the optimizer state of the dense layers.
  absl::Status MarkRun(const std::string& source) {
    const Records store = records::Metadata::Open(
        cluster_, staged_.at(TableName(source, kStoreSuffix)));
    auto found = store.Get({"run"});
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(found.status()));
    const std::string run = WithoutMoments((*found)["run"].value);
    return client::ToAbsl(store.Commit({{"run", run}}).status());
  }

  static absl::Status SourceChanged() {
    return absl::AbortedError("the model's tables changed during the copy");
  }

  Cluster& cluster_;
  client::Core& core_;
  const std::string target_;
  const CopyModelOptions& options_;
  const uint32_t number_;
  std::string prefix_;                         // of the staging tables
  std::map<std::string, std::string> staged_;  // source -> staging table
  v1::StartCopyRequest request_;
  Publication publication_;
  LateErasures erasures_{cluster_};
};

}  // namespace

absl::Status Copy(Cluster& cluster, const std::string& source,
                  const std::string& target, const CopyModelOptions& options) {
  absl::Status status;
  absl::Duration pause = kCopyRetryPause;
  for (uint32_t number = 1; number <= kCopyAttemptsMax; ++number) {
    if (number > 1) absl::SleepFor(std::exchange(pause, 2 * pause));
    status = CopyAttempt(cluster, target, options, number).Run(source);
    if (!absl::IsAborted(status)) return status;
  }
  return absl::UnavailableError(
      absl::StrCat(kCopyAttemptsMax, " attempts failed, the last because ",
                   status.message()));
}

}  // namespace paramo::model
