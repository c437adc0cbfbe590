// A place that has the runs of erasure logs: a store, or a cluster's tables.
#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/blob/blob_store.h"
#include "common/snapshot/erasures/run.h"

namespace paramo::erasure {

// How often a reader starts again because a merge has replaced a run.
inline constexpr int kRunListingsMax = 16;

// With this empty file, a store's owner accepts that its logs may lack keys.
inline constexpr char kAcceptedGapsKey[] = "erased/accepted";

struct RunFile {
  std::string log;
  RunName name;
  uint64_t bytes = 0;

  friend bool operator==(const RunFile&, const RunFile&) = default;
};

// Errors: NOT_FOUND  a merge has replaced the run; refresh, and list again
//         those of run.h, with the name of the run, and those of the place
// Threads: one.
class RunSource {
 public:
  virtual ~RunSource() = default;

  // Makes List see the present runs.
  virtual absl::Status Refresh() = 0;
  virtual absl::StatusOr<std::vector<RunFile>> List(const std::string& log) = 0;

  absl::StatusOr<RunHeader> ReadHeader(const RunFile& file);
  // As ReadRunEntries.
  absl::StatusOr<uint32_t> ReadEntries(
      const RunFile& file, const RunHeader& header,
      absl::FunctionRef<absl::Status(std::span<const Entry>)> visit);

 private:
  virtual absl::Status Read(const RunFile& file, uint64_t offset,
                            std::span<char> out) = 0;
  // For messages.
  virtual std::string Locate(const RunFile& file) const = 0;
};

// The folder `erased` of a store. One listing covers all logs, and there are no
// runs before the first Refresh. The store outlives this object.
class StoreRuns final : public RunSource {
 public:
  explicit StoreRuns(BlobStore& store) : store_(store) {}

  absl::Status Refresh() override;
  absl::StatusOr<std::vector<RunFile>> List(const std::string& log) override;

  // By log.
  const std::map<std::string, std::vector<RunFile>>& files() const {
    return files_;
  }
  bool accepts_gaps() const { return accepts_gaps_; }

  // Adds the runs of `log` that the store lacks, and then deletes those that a
  // merged run has replaced. Refreshes both sides. Any number of processes may
  // do so at once.
  absl::Status CopyFrom(RunSource& source, const std::string& log);

 private:
  absl::Status Read(const RunFile& file, uint64_t offset,
                    std::span<char> out) override;
  std::string Locate(const RunFile& file) const override;

  absl::Status CopyMissing(RunSource& source, const std::string& log);
  absl::Status CopyRun(RunSource& source, const RunFile& file);
  absl::Status DeleteReplaced(const std::string& log);

  BlobStore& store_;
  std::map<std::string, std::vector<RunFile>> files_;
  bool accepts_gaps_ = false;
};

}  // namespace paramo::erasure
