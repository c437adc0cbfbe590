// Looks at many files, several at once if they are in S3.
#pragma once

#include <algorithm>
#include <cstddef>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "common/base/status.h"
#include "common/threads/threads.h"
#include "worker/data/files/s3_reader.h"
#include "worker/data/phase_progress.h"

namespace paramo {

// Calls `inspect` with each index below `files`, on several threads if
// `is_remote`. Passes the results to `accept` in order, on the calling thread.
// Errors: the first one in the order of the files; those of PhaseProgress.
template <typename T>
absl::Status InspectFiles(
    const char* activity, size_t files, bool is_remote,
    absl::FunctionRef<absl::StatusOr<T>(size_t index)> inspect,
    absl::FunctionRef<absl::Status(size_t index, T result)> accept) {
  const Threads threads = is_remote && files > 2
                              ? Threads(std::min(files, S3Reader::kRequestsMax))
                              : Threads();
  PhaseProgress progress(activity, "files");
  for (size_t done = 0; done < files;) {
    // An error that all files have, such as a wrong key, then costs one
    // request.
    const size_t round = done == 0 ? 1 : 4 * threads.count();
    std::vector<absl::StatusOr<T>> results(std::min(round, files - done));
    threads.ForEach(results.size(),
                    [&](size_t i) { results[i] = inspect(done + i); });
    for (absl::StatusOr<T>& result : results) {
      PARAMO_RETURN_IF_ERROR(result.status());
      PARAMO_RETURN_IF_ERROR(accept(done++, *std::move(result)));
    }
    PARAMO_RETURN_IF_ERROR(progress.Advance(done, 1.0 * done / files));
  }
  progress.Finish();
  return absl::OkStatus();
}

}  // namespace paramo
