// Reads the tables that SaveRows wrote.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/job/job_file.h"
#include "worker/model/sparse_model.h"

namespace paramo {

// Loads `file` into memory. The result owns the rows. As on a cluster, a key
// without a row gets its initial value.
// Errors: INVALID_ARGUMENT if the arrays do not match `tables`; those of
//         TensorFile. Messages do not name the file.
absl::StatusOr<RowSource> LoadSavedTables(
    const std::string& file, const JobFile& job,
    const std::vector<SparseTable>& tables);

}  // namespace paramo
