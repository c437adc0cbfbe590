// Streams the rows of tensor files into a table, for `paramo table import` and
// for the Python module.
#pragma once

#include <cstdint>
#include <functional>
#include <span>

#include "client/import/parts.h"
#include "paramo/cluster.h"
#include "paramo/status.h"
#include "paramo/table.h"

namespace paramo::client {

struct RowImport {
  // They must fit the table. The rows of a dense tensor are its blocks.
  std::span<const ImportPart> parts;
  std::span<const uint64_t> keys = {};  // empty: the rows are numbered from 0
  std::span<const uint64_t> deleted = {};  // removed before the first row
  // Polled before each batch of 4 MiB. True ends the import with CANCELLED.
  std::function<bool()> interrupted = {};
  bool keeps_mark = false;  // the caller has more to write, and drops the mark
};

// Converts an error of the files.
Status FromFileStatus(const absl::Status& status);

// Assigns the rows, and adds those that the servers accept to `rows`.
//
// Effects: the table has a write mark (common/routing/write_mark.h) from before
//          the first row until after the last, so an error leaves the mark.
//          It returns only when no request is in flight.
// Errors:  those of the files and of Table::Assign
// Cost:    one pass over the values, and a few batches of memory.
Status ImportRows(Cluster& cluster, const Table& table, const RowImport& import,
                  uint64_t& rows);

// Imports the result of FindParts into a sparse table as consecutive rows.
// Returns the number of rows, and leaves the table's mark to the caller.
// Errors: those of ImportRows; INVALID_ARGUMENT if the table has another width
Result<uint64_t> ImportNumberedRows(Cluster& cluster, const Table& table,
                                    std::span<const ImportPart> parts,
                                    std::function<bool()> interrupted);

}  // namespace paramo::client
