// The operations of paramo/model.h that change a cluster, which also documents
// them.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/model.h"

namespace paramo::model {

absl::Status Copy(Cluster& cluster, const std::string& source,
                  const std::string& target, const CopyModelOptions& options);
absl::Status Rename(Cluster& cluster, const std::string& source,
                    const std::string& target);
absl::Status Delete(Cluster& cluster, const std::string& name);
absl::StatusOr<std::vector<std::string>> DescribeRemains(
    Cluster& cluster, const std::string& name);

absl::StatusOr<std::vector<std::string>> FindTablesInSnapshot(
    Cluster& cluster, const SnapshotInfo& snapshot, const std::string& url,
    const std::string& name);

}  // namespace paramo::model
