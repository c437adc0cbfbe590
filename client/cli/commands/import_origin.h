// Keeps track of the snapshot whose export a table holds, so that
// `table import` applies a delta only to its base.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "client/cli/commands.h"
#include "client/core/control/control.h"
#include "common/tensor_file/metadata.h"
#include "paramo/cluster.h"
#include "paramo/table.h"

namespace paramo::cli {

// The record is Table.imported of cluster.proto. A record with a snapshot's
// name but no id means that the table holds other rows as well.
class ImportOrigin {
 public:
  // `origin` is that of the file being imported, if it names one.
  ImportOrigin(const ClusterFlags& flags, std::string table,
               std::optional<ExportOrigin> origin);

  // Accepts any file but a delta whose base the table does not hold. Warns if
  // that is unknown. `table` is null if it does not exist.
  // Errors: FAILED_PRECONDITION  naming both snapshots and the next step
  absl::Status CheckBase(const Table* table);

  // Warns if the file is a full export and `table` has rows besides its `keys`.
  // The table then becomes the base of no delta.
  absl::Status NoteOtherRows(Cluster& cluster, const Table& table,
                             const std::vector<uint64_t>& keys);

  // Call these before the first row changes, and after the last.
  absl::Status RecordStart() { return Record(/*complete=*/false); }
  absl::Status RecordEnd() { return Record(/*complete=*/true); }

 private:
  absl::Status CheckUnknownBase(const Table& table) const;
  absl::Status Refusal(const std::string& state, const std::string& fix) const;
  absl::Status Record(bool complete);

  client::Control control_;
  const absl::Duration timeout_;
  const std::string table_;
  const std::optional<ExportOrigin> origin_;
  bool has_other_rows_ = false;
};

}  // namespace paramo::cli
