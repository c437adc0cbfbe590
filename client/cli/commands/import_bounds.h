// Keeps an import within the size of the embedding that uses the table.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "client/cli/commands/import_source.h"
#include "paramo/cluster.h"

namespace paramo::cli {

// A row beyond an embedding's size would keep its state dict from loading into
// a plain model. A table without a model, or with hashed keys, has no size.
// Errors: INVALID_ARGUMENT  a key is too large; those of ListModels
// Cost:   a read of each model's manifest.
absl::Status CheckKeysFitEmbedding(Cluster& cluster, const std::string& table,
                                   const ImportSource& source);

}  // namespace paramo::cli
