#include "client/cli/commands/import_bounds.h"

#include <algorithm>
#include <cstdint>
#include <optional>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/model.h"

namespace paramo::cli {
namespace {

struct EmbeddingSize {
  uint64_t rows = 0;
  std::string owner;  // "items.weight of model shop"
};

// Of the models that share a table, the one with the largest embedding counts.
std::optional<EmbeddingSize> FindEmbeddingSize(
    const std::vector<ModelInfo>& models, const std::string& table) {
  std::optional<EmbeddingSize> largest;
  for (const ModelInfo& model : models) {
    for (const ModelEntry& entry : model.entries) {
      if (entry.table != table || entry.placement != "table" || entry.unused) {
        continue;
      }
      if (!entry.shape || entry.shape->empty()) return std::nullopt;
      const std::optional<uint64_t> rows = entry.shape->front();
      if (!rows) return std::nullopt;
      if (largest && largest->rows >= *rows) continue;
      largest = {*rows, absl::StrCat(Printable(entry.name, 200), " of model ",
                                     Printable(model.name))};
    }
  }
  return largest;
}

std::optional<uint64_t> LargestKey(const ImportSource& source) {
  uint64_t rows = 0;
  for (const client::ImportPart& part : source.parts) {
    rows += part.values.shape.empty() ? 1 : part.values.shape[0];
  }
  if (rows == 0) return std::nullopt;
  return source.keys ? std::ranges::max(*source.keys) : rows - 1;
}

}  // namespace

absl::Status CheckKeysFitEmbedding(Cluster& cluster, const std::string& table,
                                   const ImportSource& source) {
  const Result<std::vector<ModelInfo>> models = ListModels(cluster);
  PARAMO_RETURN_IF_ERROR(FromClient(models.status()));
  const std::optional<EmbeddingSize> size = FindEmbeddingSize(*models, table);
  const std::optional<uint64_t> key = LargestKey(source);
  if (!size || !key || *key < size->rows) return absl::OkStatus();
  return absl::InvalidArgumentError(absl::StrCat(
      "key ", *key, " is beyond ", size->owner, ", which has ", size->rows,
      " rows that count from 0; renumber or remove such rows, or first resume "
      "the model with a larger embedding"));
}

}  // namespace paramo::cli
