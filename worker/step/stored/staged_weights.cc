#include "worker/step/stored/staged_weights.h"

#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <optional>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_replace.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/blob/s3_upload.h"
#include "worker/data/files/byte_source.h"
#include "worker/data/files/s3_location.h"
#include "worker/data/phase_progress.h"
#include "worker/data/stop_request.h"

namespace paramo {
namespace {

// The extension selects the format.
std::string StandInFor(const std::filesystem::path& path,
                       const std::filesystem::path& folder) {
  return folder / absl::StrCat(".paramo-", absl::Hex(MakeRandomId()),
                               path.extension().string());
}

// Without an `activity`, it shows no progress and ignores a request to stop.
absl::Status StreamFile(
    const std::string& path, const char* activity,
    absl::FunctionRef<absl::Status(absl::string_view)> write) {
  PARAMO_ASSIGN_OR_RETURN(const auto source, ByteSource::Open(path));
  std::string buffer(size_t{8} << 20, '\0');
  std::optional<PhaseProgress> progress;
  if (activity != nullptr) progress.emplace(activity, "MiB");
  while (source->bytes_read() < source->size()) {
    PARAMO_ASSIGN_OR_RETURN(const size_t got, source->Read(source->bytes_read(),
                                                           std::span(buffer)));
    PARAMO_RETURN_IF_ERROR(write({buffer.data(), got}));
    if (!progress) continue;
    const uint64_t done = source->bytes_read();
    PARAMO_RETURN_IF_ERROR(
        progress->Advance(done >> 20, 1.0 * done / source->size()));
  }
  if (progress) progress->Finish();
  return absl::OkStatus();
}

absl::Status CheckUpload(const std::string& url, const std::string& cache_dir) {
  PARAMO_ASSIGN_OR_RETURN(const S3Location at, S3Buckets().Locate(url));
  if (at.key.empty() || at.key.ends_with('/')) {
    return absl::InvalidArgumentError("it is a folder");
  }
  if (::access(cache_dir.c_str(), W_OK) != 0) {
    return ErrnoStatus(errno, "--cache-dir " + cache_dir);
  }
  return CheckS3Writable(*at.client, at.key);
}

}  // namespace

StagedWeights::StagedWeights(std::string cache_dir)
    : cache_dir_(std::move(cache_dir)) {}

StagedWeights::~StagedWeights() {
  if (!input_.local.empty()) ::unlink(input_.local.c_str());
}

absl::Status StagedWeights::StageInput(std::string& path) {
  if (!IsS3Url(path)) return absl::OkStatus();
  input_ = {path, StandInFor(path, cache_dir_)};
  path = input_.local;
  RemoveOnStop(path);
  std::ofstream file(path, std::ios::binary);
  return StreamFile(
      input_.given, "downloading the weights", [&](absl::string_view bytes) {
        return file.write(bytes.data(), bytes.size()).flush()
                   ? absl::OkStatus()
                   : absl::UnavailableError(absl::StrCat(
                         "cannot copy ", path, " to --cache-dir ", cache_dir_));
      });
}

absl::Status StagedWeights::StageOutput(std::string& path) {
  if (path.empty()) return absl::OkStatus();
  std::filesystem::path folder = std::filesystem::path(path).parent_path();
  if (IsS3Url(path)) {
    PARAMO_RETURN_IF_ERROR(Annotate(CheckUpload(path, cache_dir_),
                                    "--save-weights: cannot write " + path));
    folder = cache_dir_;
  }
  output_ = {path, StandInFor(path, folder)};
  path = output_.local;
  RemoveOnStop(path);
  RemoveOnStop(path + ".part");  // of WriteArrays
  return absl::OkStatus();
}

absl::Status StagedWeights::Finish(absl::Status run) const {
  run = {run.code(),
         absl::StrReplaceAll(run.message(), {{input_.local, input_.given},
                                             {output_.local, output_.given}})};
  if (output_.given.empty()) return run;
  DeferStops();  // an interrupted upload keeps the local file
  if (AwaitsWeights(output_.local)) {
    run.Update(absl::CancelledError(
        absl::StrCat("--save-weights: ", output_.given,
                     " was not written, because the job was stopped before "
                     "it had a model")));
    return run;
  }
  PARAMO_RETURN_IF_ERROR(Annotate(
      Deliver(), absl::StrCat("--save-weights: cannot write ", output_.given,
                              "; the weights are in ", output_.local)));
  return run;
}

absl::Status StagedWeights::Deliver() const {
  if (!IsS3Url(output_.given)) {
    return std::rename(output_.local.c_str(), output_.given.c_str()) == 0
               ? absl::OkStatus()
               : ErrnoStatus(errno, "renaming");
  }
  PARAMO_ASSIGN_OR_RETURN(const auto at, S3Buckets().Locate(output_.given));
  // A gossip worker saves because it has been asked to stop.
  const char* activity = StopFlag() ? nullptr : "uploading the weights";
  const auto upload = [&]() -> absl::Status {
    const auto writer = ReplaceS3Object(*at.client, at.key);
    const auto append = [&](auto bytes) { return writer->Append(bytes); };
    PARAMO_RETURN_IF_ERROR(StreamFile(output_.local, activity, append));
    return writer->Commit();
  };
  PARAMO_RETURN_IF_ERROR(RetryBlobConflicts(upload));
  ::unlink(output_.local.c_str());
  return absl::OkStatus();
}

bool AwaitsWeights(const std::string& path) {
  return !path.empty() && ::access(path.c_str(), F_OK) != 0;
}

}  // namespace paramo
