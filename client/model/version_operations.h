// The operations of paramo/versions.h that move rows, which also documents
// them.
#pragma once

#include <optional>
#include <string>

#include "common/versions/registry.h"
#include "paramo/versions.h"

namespace paramo::model {

absl::StatusOr<std::string> FindVersionStore(Cluster& cluster,
                                             const std::string& name);

// Asks whether the coordinator would let this client publish the model, which
// need not exist yet, to `registry`. It writes nothing.
// Errors: PERMISSION_DENIED. Other failures may pass, and are ignored.
absl::Status CheckMayPublish(Cluster& cluster, const std::string& name,
                             const versions::Registry& registry);

absl::StatusOr<VersionInfo> PublishVersion(Cluster& cluster,
                                           const std::string& name,
                                           const PublishOptions& options);

// Resumes the model itself unless `branch` names a new one.
absl::StatusOr<VersionInfo> LoadVersion(
    Cluster& cluster, const ModelVersions& source, const std::string& reference,
    const std::optional<std::string>& branch, const ProgressCallback& progress,
    const LoadOptions& load);

// `version` is one of `source`.
absl::StatusOr<VersionInfo> CopyVersion(const versions::Registry& source,
                                        versions::Version version,
                                        const versions::Registry& target,
                                        const ProgressCallback& progress);

VersionInfo DescribeVersion(const versions::Registry& registry,
                            const versions::VersionList& list,
                            const versions::Version& version);

}  // namespace paramo::model
