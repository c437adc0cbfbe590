// Local stand-ins for the files of --load-weights and --save-weights.
#pragma once

#include <string>

#include "absl/status/statusor.h"

namespace paramo {

// Either file may be in S3, and several workers may save to one path.
// Threads: one. Errors: those of the file system and of BlobStore.
class StagedWeights {
 public:
  explicit StagedWeights(std::string cache_dir);
  StagedWeights(const StagedWeights&) = delete;
  StagedWeights& operator=(const StagedWeights&) = delete;
  ~StagedWeights();

  // These replace `path` with the local file to use. An empty one stays empty.
  absl::Status StageInput(std::string& path);
  absl::Status StageOutput(std::string& path);

  // Moves the output to its place, and returns the status of the whole run.
  // Errors: also CANCELLED if `run` is OK but wrote no output.
  absl::Status Finish(absl::Status run) const;

 private:
  struct Paths {
    std::string given;
    std::string local;
  };
  absl::Status Deliver() const;

  const std::string cache_dir_;
  Paths input_;
  Paths output_;
};

// Whether `path` is set and has not been written yet.
bool AwaitsWeights(const std::string& path);

}  // namespace paramo
