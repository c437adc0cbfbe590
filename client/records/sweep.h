// Deletes the rows of a record store that nothing can refer to any more.
#pragma once

#include "client/records/byte_rows.h"
#include "client/records/commit_log.h"

namespace paramo::records {

// Deletes the commits before `marker` other than markers, and the chunks that
// `marker` does not use and that no later commit may use.
// Cost: lists all keys of the table.
Status Sweep(const ByteRows& rows, CommitLog& log, const Head& marker);

}  // namespace paramo::records
