// The erasure logs in a cluster. Each is a record store that holds its runs
// (docs/formats/erasures.md).
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "common/snapshot/erasures/run_source.h"
#include "paramo/cluster.h"
#include "paramo/records.h"

namespace paramo {
namespace v1 {
class ErasureLog;
}  // namespace v1

namespace client {

struct AppendOptions {
  uint64_t keys_max = UINT64_MAX;
  // Set it if another run of the same keys follows, and merges with this one.
  bool postpones_merge = false;
  // If not empty, nothing is added to a log that has had an append of this
  // name.
  std::string once = {};
};

// The cluster outlives this object. Errors: also those of Records.
class ClusterRuns final : public erasure::RunSource {
 public:
  explicit ClusterRuns(Cluster& cluster, std::function<bool()> cancelled = {})
      : cluster_(cluster), options_{std::move(cancelled)} {}

  absl::Status Refresh() override { return absl::OkStatus(); }
  absl::StatusOr<std::vector<erasure::RunFile>> List(
      const std::string& log) override;

  // Adds `run` to the log atomically, and sets its first predecessor. `log` has
  // the name and what the coordinator knows, and gets the new state.
  // Errors: RESOURCE_EXHAUSTED  the distinct keys would exceed `keys_max`
  // Cost:   merges runs of similar size, so it rewrites each key a logarithmic
  //         number of times. A merge holds 36 bytes for each of its keys.
  absl::Status Append(const erasure::Run& run, const AppendOptions& options,
                      v1::ErasureLog& log);

 private:
  absl::Status Read(const erasure::RunFile& file, uint64_t offset,
                    std::span<char> out) override;
  std::string Locate(const erasure::RunFile& file) const override;

  const Records& Open(const std::string& log);
  absl::StatusOr<erasure::Run> ReadWhole(const erasure::RunFile& file);
  // NOT_FOUND means that another append came first.
  absl::Status TryAppend(erasure::Run run, const AppendOptions& options,
                         v1::ErasureLog& log);

  Cluster& cluster_;
  const RecordOptions options_;
  std::map<std::string, Records> logs_;
  // The piece that was read last, after the names of its log and its record.
  std::pair<std::string, std::string> piece_name_;
  std::string piece_;
};

}  // namespace client
}  // namespace paramo
