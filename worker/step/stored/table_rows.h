// Reads, writes and copies whole tables with their optimizer state. A tensor
// counts as the table of its blocks.
// Errors: those of the cluster and of PhaseProgress.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/data/phase_progress.h"
#include "worker/job/job_file.h"
#include "worker/step/stored/model_state.h"

namespace paramo {

absl::Status ScanRows(const Table& table, const ScanOptions& options,
                      absl::FunctionRef<Status(RowBatch&)> visit);
// The same for a scan that is a phase of its own.
absl::Status ScanRows(const Table& table, const ScanOptions& options,
                      PhaseProgress& progress,
                      absl::FunctionRef<Status(RowBatch&)> visit);

// Leaves out the keys that have no row, unless `is_dense`. Only the rows of a
// table that is not dense have their time of last use.
absl::StatusOr<TableState> FetchTableRows(Cluster& cluster,
                                          const std::string& name,
                                          const std::vector<uint64_t>& keys,
                                          bool is_dense);

// Removes those `rows` that are too old for the expiry of table `name`, with a
// warning. A short job would otherwise save them again before the servers look.
absl::Status RemoveExpiredRows(Cluster& cluster, const std::string& name,
                               TableState& rows);

// Also deletes all other rows. Several workers may write the same rows at once.
absl::Status ReplaceTableRows(Cluster& cluster, const std::string& name,
                              const TableState& rows);

// Creates the target if necessary, and deletes rows that only the target has.
// A new target has no expiry and no row limit.
// Cost: one batch of rows in memory.
absl::Status CopyTableRows(Cluster& cluster, const std::string& source,
                           const std::string& target);

// Undoes the updates of the sparse table `target` since CopyTableRows wrote
// `copy`. Deleted rows stay deleted, and rows keep their tags and their ages.
// Nothing may push to `target` meanwhile. Cost: one batch of rows in memory.
absl::Status RevertTableRows(Cluster& cluster, const std::string& copy,
                             const std::string& target);

// Creates or opens a table whose rows are only assigned, such as a model's
// schema. Its optimizer settings have no effect, so an operator who has altered
// them on all tables of the model causes no conflict. An existing table also
// keeps its durability, with a warning if that is less than the job asks for.
Result<Table> CreateMetadataTable(Cluster& cluster, const JobFile& job,
                                  TableSpec spec);

absl::Status DropIfPresent(Cluster& cluster, const std::string& name);

// Creates the mark that shows an unfinished load (common/routing/write_mark.h).
absl::Status MarkLoad(Cluster& cluster, const JobFile& job,
                      const std::string& table);

}  // namespace paramo
