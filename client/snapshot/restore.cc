// Restore: check for conflicts, verify, load staging tables, publish.
#include <algorithm>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/time/clock.h"
#include "client/core/core.h"
#include "client/snapshot/results.h"
#include "client/snapshot/row_loader.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::client {
namespace {

constexpr absl::Duration kViewPollInterval = absl::Milliseconds(2);

// Returns the part of `stored` to restore, with the tables' new names.
absl::StatusOr<v1::Manifest> Select(const v1::Manifest& stored,
                                    const RestoreOptions& options) {
  for (const std::string& name : options.tables) {
    PARAMO_RETURN_IF_ERROR(FindTable(stored, name).status());
  }
  for (const auto& names : options.rename) {
    PARAMO_RETURN_IF_ERROR(FindTable(stored, names.first).status());
  }
  v1::Manifest selected = stored;
  selected.clear_tables();
  int under_own_name = 0;
  for (v1::ManifestTable table : stored.tables()) {
    const std::string name = table.spec().name();
    const auto renamed = options.rename.find(name);
    if (renamed != options.rename.end()) {
      table.mutable_spec()->set_name(renamed->second);
    } else if (options.tables.empty() ||
               std::count(options.tables.begin(), options.tables.end(), name)) {
      table.mutable_spec()->set_name(options.prefix + name);
    } else {
      continue;
    }
    under_own_name += table.spec().name() == name;
    *selected.add_tables() = std::move(table);
  }
  if (!options.jobs || under_own_name < stored.tables_size()) {
    selected.clear_jobs();
  }
  return selected;
}

std::string ShapeText(const TableSpec& spec) {
  if (spec.shape.empty()) return absl::StrCat("dim ", spec.dim);
  return absl::StrCat("shape [", absl::StrJoin(spec.shape, ", "), "]");
}

// Another shape under the same name suggests the wrong snapshot or cluster.
absl::Status CheckShapes(Cluster& cluster, const SnapshotInfo& info) {
  const auto tables = cluster.ListTables();
  PARAMO_RETURN_IF_ERROR(ToAbsl(tables.status()));
  std::map<std::string, std::string> live;
  for (const TableInfo& table : *tables) {
    live[table.spec.name] = ShapeText(table.spec);
  }
  for (const SnapshotInfo::TableEntry& table : info.tables) {
    const auto found = live.find(table.spec.name);
    if (found == live.end() || found->second == ShapeText(table.spec)) continue;
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", found->first, " has ", found->second, " in the cluster but ",
        ShapeText(table.spec),
        " in the snapshot; drop it or restore under another name"));
  }
  return absl::OkStatus();
}

// Owns the staging tables of one restore and drops them unless it publishes.
class Staging {
 public:
  Staging(Cluster& cluster, const v1::Manifest& manifest, bool overwrite)
      : cluster_(cluster), core_(cluster.core()), manifest_(manifest) {
    for (const v1::ManifestTable& table : manifest.tables()) {
      request_.add_tables()->set_name(table.spec().name());
    }
    *request_.mutable_jobs() = manifest.jobs();
    request_.set_overwrite(overwrite);
  }

  ~Staging() {
    for (const std::string& name : names_) {
      if (cluster_.DropTable(name).code() == Code::kUnavailable) break;
    }
  }

  absl::Status CheckConflicts() const {
    v1::PublishRestoreRequest dry_run = request_;
    dry_run.set_dry_run(true);
    return core_.control().PublishRestore(dry_run, timeout()).status();
  }

  absl::Status Load(SnapshotReader& reader) {
    reader.StartPhase("loading", AllChunks(manifest_));
    for (int i = 0; i < manifest_.tables_size(); ++i) {
      PARAMO_RETURN_IF_ERROR(
          Annotate(LoadTable(i, reader),
                   "restoring table " + request_.tables(i).name()));
    }
    return absl::OkStatus();
  }

  absl::Status Publish() {
    const auto reply = core_.control().PublishRestore(request_, timeout());
    if (absl::IsUnavailable(reply.status()) ||
        absl::IsDeadlineExceeded(reply.status())) {
      names_.clear();
      return Annotate(reply.status(),
                      "the restore may still take effect; check `paramo table "
                      "list` for tables named restoring.*");
    }
    PARAMO_RETURN_IF_ERROR(reply.status());
    names_.clear();
    // OpenTable resolves names in this client's copy of the cluster state.
    const absl::Duration deadline = core_.clock().Now() + timeout();
    while (core_.view().map()->version() < (*reply)->state_version() &&
           core_.clock().Now() < deadline) {
      absl::SleepFor(kViewPollInterval);
    }
    return absl::OkStatus();
  }

 private:
  absl::Duration timeout() const { return core_.Deadline({}); }

  absl::Status LoadTable(int index, SnapshotReader& reader) {
    const v1::ManifestTable& stored = manifest_.tables(index);
    v1::TableSpec spec = stored.spec();
    spec.set_name(absl::StrCat("restoring.", absl::Hex(id_, absl::kZeroPad16),
                               ".", index));
    names_.push_back(spec.name());
    PARAMO_RETURN_IF_ERROR(
        core_.control().CreateTable(spec, timeout()).status());
    const Result<Table> table = cluster_.OpenTable(spec.name());
    PARAMO_RETURN_IF_ERROR(ToAbsl(table.status()));
    request_.mutable_tables(index)->set_staging_id(table->info().id);

    // The time that rows spent in the snapshot does not count towards expiry.
    const int64_t age = absl::ToInt64Seconds(
        absl::Now() - absl::FromUnixMillis(manifest_.created_unix_ms()));
    RowLoader loader(cluster_, *table,
                     spec.expire_after_seconds() > 0 && age > 0 ? age : 0);
    const auto erase = [&](const char* key) { return loader.AddDeletion(key); };
    const auto assign = [&](const char* row) { return loader.AddRow(row); };
    for (const v1::ManifestLayer& layer : stored.layers()) {
      PARAMO_RETURN_IF_ERROR(reader.Read(DeletionChunks(layer), erase));
      PARAMO_RETURN_IF_ERROR(loader.Flush());
      PARAMO_RETURN_IF_ERROR(reader.Read(RowChunks(stored, layer), assign));
      PARAMO_RETURN_IF_ERROR(loader.Flush());
    }
    return absl::OkStatus();
  }

  Cluster& cluster_;
  Core& core_;
  const v1::Manifest& manifest_;
  const uint64_t id_ = MakeRandomId();
  v1::PublishRestoreRequest request_;
  std::vector<std::string> names_;
};

absl::StatusOr<SnapshotInfo> Restore(Cluster& cluster, const std::string& name,
                                     const std::string& url,
                                     const RestoreOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(url));
  PARAMO_ASSIGN_OR_RETURN(const v1::Manifest stored,
                          SnapshotRepository(*store).Load(name));
  PARAMO_ASSIGN_OR_RETURN(const v1::Manifest manifest, Select(stored, options));
  PARAMO_ASSIGN_OR_RETURN(SnapshotInfo info, Summarize(manifest));
  Staging staging(cluster, manifest, options.overwrite);
  PARAMO_RETURN_IF_ERROR(staging.CheckConflicts());
  PARAMO_RETURN_IF_ERROR(CheckShapes(cluster, info));
  SnapshotReader reader(*store, options.progress);
  PARAMO_RETURN_IF_ERROR(reader.Verify(manifest));
  PARAMO_RETURN_IF_ERROR(staging.Load(reader));
  PARAMO_RETURN_IF_ERROR(staging.Publish());
  return info;
}

}  // namespace
}  // namespace paramo::client

namespace paramo {
inline namespace sdk {

Result<SnapshotInfo> RestoreSnapshot(Cluster& cluster, const std::string& name,
                                     const std::string& url,
                                     const RestoreOptions& options) {
  return client::SnapshotResult("restore",
                                client::Restore(cluster, name, url, options));
}

}  // namespace sdk
}  // namespace paramo
