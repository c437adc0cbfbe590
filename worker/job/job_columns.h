// Column patterns such as `C*` in data.numeric, data.categorical and
// data.multi_valued (docs/train/data.md).
#pragma once

#include <string>
#include <vector>

#include "absl/status/status.h"
#include "worker/job/job_file.h"

namespace paramo {

// Replaces each pattern by the `columns` that it matches, sorted bytewise, and
// sizes the model for them. A column goes to the entry that names it, or else
// to the pattern with the most literal characters. The label, the weight and
// the id match no pattern. The name of a column is never a pattern.
// Errors: INVALID_ARGUMENT if a pattern matches nothing, or from SetFieldCount.
absl::Status ExpandColumnPatterns(const std::vector<std::string>& columns,
                                  JobFile& job);

// The same with the columns of the job's data, which is read only if a name
// contains `*`. If files may lack columns, those of the `trained` model also
// count, and for DeepFM, whose inputs are fixed, only those.
// Errors: also those of ReadColumnNames.
absl::Status ExpandColumnPatterns(JobFile& job,
                                  const std::vector<std::string>& trained = {});

}  // namespace paramo
