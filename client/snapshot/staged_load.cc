#include "client/snapshot/staged_load.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/snapshot/parallel_loader.h"
#include "client/snapshot/stage.h"
#include "client/snapshot/stage_names.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::client {
namespace {

constexpr uint32_t kLoadThreadsMax = 256;

}  // namespace

absl::Status CheckLoadOptions(const RestoreOptions& options) {
  const LoadOptions& load = options.load;
  if (load.threads < 1 || load.threads > kLoadThreadsMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "threads is ", load.threads, "; use 1 to ", kLoadThreadsMax));
  }
  if (load.part >= load.parts || load.parts > kLoadPartsMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "there is no part ", load.part, "/", load.parts,
        "; count the parts from 0, and use at most ", kLoadPartsMax));
  }
  if (load.stage.size() > kStageNameBytesMax) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the name of a stage has at most ", kStageNameBytesMax, " characters"));
  }
  if (!load.stage.empty()) {
    return Annotate(CheckSnapshotName(load.stage),
                    "a stage is named like a snapshot");
  }
  if (load.parts == 1 && options.publish) return absl::OkStatus();
  return absl::InvalidArgumentError(
      "a restore needs a stage to run in several parts or without publishing; "
      "add `--stage NAME`");
}

StagedLoad::StagedLoad(Cluster& cluster, BlobStore& store,
                       const RestoreOptions& options, ErasedRows& erased,
                       absl::Time now)
    : cluster_(cluster),
      store_(store),
      options_(options),
      erased_(erased),
      now_(now) {}

StagedLoad::~StagedLoad() {
  if (may_drop_) tables_->DropOthers({}).IgnoreError();
}

absl::Status StagedLoad::Start() {
  Core& core = cluster_.core();
  v1::PublishRestoreRequest dry_run;
  dry_run.set_dry_run(true);
  PARAMO_ASSIGN_OR_RETURN(const auto terms, core.control().PublishRestore(
                                                dry_run, core.Deadline({})));
  const std::string& name = options_.load.stage;
  prefix_ = terms->staging_prefix();
  tables_ = std::make_unique<StagingTables>(
      cluster_, name.empty() ? prefix_ : StageTablePrefix(prefix_, name),
      name.empty() ? MakeRandomId() : HashBytes64(name.data(), name.size()));
  if (!name.empty()) {
    stage_ = std::make_unique<Stage>(cluster_, *tables_, options_);
  }
  return absl::OkStatus();
}

absl::StatusOr<std::optional<StagedLoad::Renamed>> StagedLoad::FindRenamed(
    const v1::Manifest& manifest) {
  if (stage_ == nullptr || !options_.publish) return std::nullopt;
  PARAMO_ASSIGN_OR_RETURN(const v1::LoadPlan plan, stage_->FetchPlan());
  if (plan.snapshot_id() != manifest.id() || !HasSameTables(plan, manifest)) {
    return std::nullopt;
  }
  PARAMO_ASSIGN_OR_RETURN(TablesById live, FetchTablesById(cluster_));
  Renamed renamed = {.ids = {}, .all = true};
  bool has_begun = false;
  for (int i = 0; i < plan.tables_size(); ++i) {
    const uint32_t id = plan.tables(i).staging_id();
    const std::string& name = live[id].spec().name();
    const bool is_final = name == manifest.tables(i).spec().name();
    // A branch gives the tables other staging names first.
    if (!is_final && !IsStagingTableName(name)) return std::nullopt;
    has_begun |= !tables_->Owns(name);
    renamed.all &= is_final;
    renamed.ids.push_back(id);
  }
  if (!has_begun) return std::nullopt;
  return renamed;
}

absl::StatusOr<std::vector<uint32_t>> StagedLoad::Load(
    const v1::Manifest& manifest) {
  v1::LoadPlan plan;
  if (stage_ == nullptr) {
    may_drop_ = true;
    plan = ComputeLoadPlan(manifest, {}, now_);
    PARAMO_RETURN_IF_ERROR(tables_->Create(manifest, plan));
  } else {
    PARAMO_ASSIGN_OR_RETURN(plan, stage_->Lead(manifest, now_));
    PARAMO_RETURN_IF_ERROR(tables_->UpdateSettings(manifest, plan));
  }
  PARAMO_RETURN_IF_ERROR(LoadRounds(manifest, plan));
  std::vector<uint32_t> ids;
  for (const auto& table : plan.tables()) ids.push_back(table.staging_id());
  return ids;
}

absl::Status StagedLoad::Assist(v1::Manifest& manifest) {
  PARAMO_ASSIGN_OR_RETURN(const v1::LoadPlan plan, stage_->Follow(manifest));
  google::protobuf::RepeatedPtrField<v1::ManifestTable> stored;
  stored.Swap(manifest.mutable_tables());
  for (const v1::LoadPlan::Table& table : plan.tables()) {
    const auto found = std::find_if(
        stored.begin(), stored.end(),
        [&](const auto& one) { return one.id() == table.source_id(); });
    if (found == stored.end()) {
      return absl::DataLossError("the snapshot lacks a table of the stage");
    }
    *manifest.add_tables() = std::move(*found);
  }
  manifest.clear_jobs();
  return LoadRounds(manifest, plan);
}

absl::Status StagedLoad::DeleteErased(const v1::Manifest& manifest,
                                      const std::vector<uint32_t>& ids) {
  const auto open = [&](size_t i) -> absl::StatusOr<std::optional<Table>> {
    v1::LoadPlan plan;
    plan.add_tables()->set_staging_id(ids[i]);
    PARAMO_ASSIGN_OR_RETURN(const auto tables, tables_->Open(plan));
    if (!IsStagingTableName(tables[0].name())) return std::nullopt;
    return tables[0];
  };
  return erased_.Sweep(erased_.ListAliases(manifest), open);
}

std::vector<std::string> StagedLoad::WarnOfOtherStages() const {
  if (stage_ == nullptr) return {};
  std::set<std::string> others;
  cluster_.core().view().ReadState([&](const v1::ClusterState& state) {
    for (const v1::Table& table : state.tables()) {
      const auto stage = StageOfTable(prefix_, table.spec().name());
      if (stage && *stage != options_.load.stage) others.insert(*stage);
    }
  });
  std::vector<std::string> warnings;
  warnings.reserve(others.size());
  for (const std::string& stage : others) {
    warnings.push_back(absl::StrCat(
        "the cluster also has the unpublished stage ", stage,
        "; if it is not needed, run `paramo snapshot unstage ", stage, "`"));
  }
  return warnings;
}

absl::Status StagedLoad::Finish() {
  return stage_ == nullptr ? absl::OkStatus() : stage_->Remove();
}

absl::Status StagedLoad::LoadRounds(const v1::Manifest& manifest,
                                    const v1::LoadPlan& plan) {
  PARAMO_ASSIGN_OR_RETURN(const std::vector<Table> tables, tables_->Open(plan));
  PARAMO_ASSIGN_OR_RETURN(const auto erased,
                          erased_.Fetch(erased_.ListAliases(manifest)));
  if (stage_ == nullptr) erased_.NoteLeftOut(erased);
  ParallelLoader loader(cluster_, store_, manifest, plan, tables, erased,
                        options_, now_);
  if (stage_ != nullptr) loader.Skip(stage_->rounds_done());
  PARAMO_RETURN_IF_ERROR(loader.Verify());
  if (stage_ != nullptr) {
    return stage_->RunRounds([&](size_t round, const auto& session) {
      return loader.Load(round, session);
    });
  }
  for (size_t round = 0; round < plan.rounds(); ++round) {
    PARAMO_RETURN_IF_ERROR(loader.Load(round, nullptr));
  }
  return absl::OkStatus();
}

}  // namespace paramo::client
