#include "client/cli/commands/import_origin.h"

#include <algorithm>
#include <cstdio>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

// Returns whether `delta` fits. The same delta may be applied again, also after
// an interruption.
bool Accepts(const v1::ImportedExport& held, const ExportOrigin& delta) {
  if (held.table() != delta.table) return false;
  if (held.snapshot_id() == delta.snapshot_id) {
    return held.complete() || held.since_id() == delta.since_id;
  }
  return held.complete() && held.snapshot_id() == delta.since_id;
}

}  // namespace

ImportOrigin::ImportOrigin(const ClusterFlags& flags, std::string table,
                           std::optional<ExportOrigin> origin)
    : control_(flags.address, flags.tls),
      timeout_(flags.timeout),
      table_(std::move(table)),
      origin_(std::move(origin)) {}

absl::Status ImportOrigin::CheckBase(const Table* table) {
  if (!origin_ || origin_->since_id == 0) return absl::OkStatus();
  const std::string import_base =
      absl::StrCat("import the export of ", origin_->since, " first");
  if (table == nullptr) return Refusal("does not exist", import_base);
  PARAMO_ASSIGN_OR_RETURN(const auto described,
                          control_.DescribeTable(table_, timeout_));
  const v1::ImportedExport& held = described->imported();
  if (held.snapshot_id() == 0) {
    if (held.snapshot().empty()) return CheckUnknownBase(*table);
    return Refusal(absl::StrCat("had other rows when snapshot ",
                                held.snapshot(), " was imported"),
                   "import a full export into a new table");
  }
  if (Accepts(held, *origin_)) return absl::OkStatus();
  if (!held.complete()) {
    return Refusal(
        absl::StrCat("has an unfinished import of snapshot ", held.snapshot()),
        "repeat that import first");
  }
  if (held.table() != origin_->table) {
    return Refusal(absl::StrCat("holds an export of table ", held.table()),
                   "check the table's name");
  }
  if (held.snapshot() == origin_->since) {
    return Refusal("holds another snapshot of that name",
                   "import a full export into a new table");
  }
  return Refusal(absl::StrCat("holds snapshot ", held.snapshot()),
                 absl::StrCat("import a delta that was exported with --since ",
                              held.snapshot()));
}

// The table may have been restored, or filled from an export of release 0.2.0.
absl::Status ImportOrigin::CheckUnknownBase(const Table& table) const {
  RowBatch batch;
  const Result<bool> has_rows = table.Scan({.batch_rows = 1}).Next(batch);
  PARAMO_RETURN_IF_ERROR(FromClient(has_rows.status()));
  if (!*has_rows) {
    return Refusal("is empty", absl::StrCat("import the export of ",
                                            origin_->since, " first"));
  }
  absl::FPrintF(stderr,
                "warning: table %s has no record of the snapshot that it "
                "holds; assuming %s\n",
                table_, origin_->since);
  return absl::OkStatus();
}

absl::Status ImportOrigin::NoteOtherRows(Cluster& cluster, const Table& table,
                                         const std::vector<uint64_t>& keys) {
  if (!origin_ || origin_->since_id != 0) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const std::vector<uint64_t> present,
                          ListKeys(cluster, table, timeout_));
  const size_t others =
      present.size() - std::ranges::count_if(keys, [&](uint64_t key) {
        return std::ranges::binary_search(present, key);
      });
  has_other_rows_ = others > 0;
  if (has_other_rows_) {
    absl::FPrintF(stderr,
                  "warning: table %s keeps %d row(s) that snapshot %s does not "
                  "have, so later deltas will be refused; for an exact copy, "
                  "import into a new table\n",
                  table_, others, origin_->snapshot);
  }
  return absl::OkStatus();
}

absl::Status ImportOrigin::Refusal(const std::string& state,
                                   const std::string& fix) const {
  return absl::FailedPreconditionError(absl::StrCat(
      "the file has the changes of table ", origin_->table, " from snapshot ",
      origin_->since, " to ", origin_->snapshot, ", but table ", table_, " ",
      state, "; ", fix, ", or give --any-base"));
}

absl::Status ImportOrigin::Record(bool complete) {
  v1::AlterTableRequest request;
  request.set_name(table_);
  v1::ImportedExport& imported = *request.mutable_imported();
  if (origin_) {
    imported.set_table(origin_->table);
    imported.set_snapshot(origin_->snapshot);
    imported.set_snapshot_id(has_other_rows_ ? 0 : origin_->snapshot_id);
    imported.set_since_id(origin_->since_id);
    imported.set_complete(complete);
  } else if (complete) {
    return absl::OkStatus();  // RecordStart has erased the record
  }
  const absl::Status status = control_.AlterTable(request, timeout_).status();
  return Annotate(status, "recording the import");
}

}  // namespace paramo::cli
