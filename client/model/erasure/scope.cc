#include "client/model/erasure/scope.h"

#include <algorithm>
#include <optional>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/model/former_names.h"
#include "client/model/names.h"
#include "client/snapshot/results.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/sort_by_key.h"
#include "common/base/status.h"
#include "common/model/schema_rows.h"
#include "common/routing/erasure_log.h"
#include "common/text/feature_key.h"
#include "common/text/rounded_ids.h"
#include "common/text/unicode.h"

namespace paramo::model {
namespace {

absl::StatusOr<std::optional<Table>> OpenTableIfPresent(
    Cluster& cluster, const std::string& name) {
  if (name.size() > kTableNameBytesMax) return std::nullopt;
  const auto table = cluster.OpenTable(name);
  if (table.status().code() == Code::kNotFound) return std::nullopt;
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(table.status()));
  return *table;
}

absl::StatusOr<std::optional<ModelSchema>> FetchBuiltInSchema(
    Cluster& cluster, const std::string& prefix) {
  if (prefix.empty()) return std::nullopt;
  PARAMO_ASSIGN_OR_RETURN(const auto table,
                          OpenTableIfPresent(cluster, prefix + ".schema"));
  if (!table || table->dim() != schema_rows::kDim) return std::nullopt;
  return schema_rows::ReadSchema([&](const std::vector<uint64_t>& keys)
                                     -> absl::StatusOr<std::vector<float>> {
    auto rows = table->PullRows(keys, {.codec = "f32"});
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(rows.status()));
    return *std::move(rows);
  });
}

absl::StatusOr<std::vector<uint64_t>> ComputeValueKeys(
    const ModelSchema& schema, const ErasureRequest& request) {
  if (schema.buckets != 0) {
    return absl::InvalidArgumentError(
        "many values share each row of a federated model, so --column cannot "
        "erase one of them");
  }
  const ExampleFormat& format = schema.format;
  if (!format.csv()) {
    return absl::InvalidArgumentError(
        "a model of LIBSVM data has no columns; leave out --column");
  }
  std::vector<std::string> columns = format.categorical;
  columns.insert(columns.end(), format.multi_valued.begin(),
                 format.multi_valued.end());
  if (!std::ranges::contains(columns, request.column)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the model has no categorical or multi-valued column ",
        Quoted(request.column), "; it has ",
        columns.empty() ? "none"
                        : Printable(absl::StrJoin(columns, ", "), 1024)));
  }
  const uint64_t column = ColumnKey(request.column, format.key_version);
  std::vector<uint64_t> keys;
  keys.reserve(request.values.size());
  const uint64_t missing = CategoryKey(column, "", format.key_version);
  for (const std::string& value : request.values) {
    keys.push_back(CategoryKey(column, value, format.key_version));
    if (keys.back() != missing) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        Quoted(value),
        " stands for a missing value, whose row many examples share; remove "
        "it from the list"));
  }
  return keys;
}

// Fills in `owners` and `former_tables`.
absl::Status AddFormerTables(Cluster& cluster, ErasureScope& scope) {
  const auto models = ListModels(cluster);
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(models.status()));
  for (const ModelInfo& owner : *models) {
    for (const Table& table : scope.tables) {
      if (!std::ranges::contains(owner.tables, table.name())) continue;
      scope.owners.insert(owner.name);
      PARAMO_ASSIGN_OR_RETURN(const auto names,
                              FormerNames::Fetch(cluster, owner.name));
      scope.former_tables.merge(names.Of(table.name()));
    }
  }
  return absl::OkStatus();
}

absl::Status AddKeyTables(Cluster& cluster, const std::string& prefix,
                          ErasureScope& scope) {
  for (const char* suffix : kKeyTableSuffixes) {
    PARAMO_ASSIGN_OR_RETURN(const auto table,
                            OpenTableIfPresent(cluster, prefix + suffix));
    if (table) scope.tables.push_back(*table);
  }
  if (scope.tables.empty()) {
    return absl::NotFoundError(
        absl::StrCat("model ", Printable(prefix), " has no table with keys"));
  }
  scope.logs.insert(ModelLogName(prefix));
  PARAMO_RETURN_IF_ERROR(AddFormerTables(cluster, scope));
  for (const std::string& table : scope.former_tables) {
    const std::string former = PrefixOfKeyTable(table);
    scope.logs.insert(former.empty() ? TableLogName(table)
                                     : ModelLogName(former));
  }
  return absl::OkStatus();
}

bool HasKeyedTable(const ModelEntry& entry) {
  return entry.spec.has_value() && entry.spec->shape.empty();
}

// Errors: INVALID_ARGUMENT if `name`, which no table has, is that of a model.
absl::Status CheckIsNoModelName(Cluster& cluster, const std::string& name) {
  const auto model = ShowModel(cluster, name);
  if (!model.ok()) return absl::OkStatus();
  const std::string start = Printable(name) + " is a model, not a table; ";
  PARAMO_ASSIGN_OR_RETURN(const auto schema, FetchBuiltInSchema(cluster, name));
  if (schema && schema->format.csv() && schema->buckets == 0) {
    return absl::InvalidArgumentError(
        start + "to erase a value of its data, add --column NAME");
  }
  std::set<std::string> tables;
  for (const ModelEntry& entry : model->entries) {
    if (HasKeyedTable(entry)) tables.insert(entry.table);
  }
  return absl::InvalidArgumentError(absl::StrCat(
      start, "name one of its tables with keys: ",
      tables.empty() ? "none" : Printable(absl::StrJoin(tables, ", "), 1024)));
}

absl::StatusOr<ErasureScope> FindColumnScope(Cluster& cluster,
                                             const ErasureRequest& request) {
  std::string prefix = PrefixOfKeyTable(request.table);
  if (prefix.empty()) prefix = request.table;
  PARAMO_ASSIGN_OR_RETURN(const auto schema,
                          FetchBuiltInSchema(cluster, prefix));
  if (!schema) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the cluster has no logistic or deepfm model named ", Printable(prefix),
        ", which --column needs; if the model was deleted and has versions, "
        "run `paramo model resume` first, and then erase the key"));
  }
  ErasureScope scope;
  PARAMO_ASSIGN_OR_RETURN(scope.value_keys, ComputeValueKeys(*schema, request));
  scope.keys = scope.value_keys;
  for (size_t i = 0; i < request.values.size(); ++i) {
    if (!MayBeRoundedId(request.values[i])) continue;
    scope.rounded_keys.push_back(scope.value_keys[i]);
  }
  PARAMO_RETURN_IF_ERROR(AddKeyTables(cluster, prefix, scope));
  return scope;
}

absl::StatusOr<ErasureScope> FindTableScope(Cluster& cluster,
                                            const ErasureRequest& request) {
  const std::string& name = request.table;
  PARAMO_ASSIGN_OR_RETURN(const auto table, OpenTableIfPresent(cluster, name));
  ErasureScope scope;
  scope.keys.assign_range(request.keys);
  if (!table) {
    PARAMO_RETURN_IF_ERROR(CheckIsNoModelName(cluster, name));
    if (!request.dropped || !IsTableName(name)) {
      return absl::NotFoundError(absl::StrCat(
          "no table is named ", Printable(name),
          "; if it was dropped and snapshots still have it, add --dropped"));
    }
    scope.logs.insert(TableLogName(name));
    return scope;
  }
  if (!table->info().spec.shape.empty()) {
    return absl::InvalidArgumentError(absl::StrCat(
        Printable(name), " is a dense tensor, which has no keys to erase"));
  }
  const std::string prefix = PrefixOfKeyTable(name);
  PARAMO_ASSIGN_OR_RETURN(const auto schema,
                          FetchBuiltInSchema(cluster, prefix));
  if (schema) {
    scope.may_be_raw_ids = schema->format.csv() && schema->buckets == 0;
    PARAMO_RETURN_IF_ERROR(AddKeyTables(cluster, prefix, scope));
    return scope;
  }
  scope.tables.push_back(*table);
  scope.logs.insert(TableLogName(name));
  PARAMO_RETURN_IF_ERROR(AddFormerTables(cluster, scope));
  for (const std::string& former : scope.former_tables) {
    scope.logs.insert(TableLogName(former));
  }
  return scope;
}

}  // namespace

absl::StatusOr<ErasureScope> FindErasureScope(Cluster& cluster,
                                              const ErasureRequest& request) {
  PARAMO_ASSIGN_OR_RETURN(ErasureScope scope,
                          request.column.empty()
                              ? FindTableScope(cluster, request)
                              : FindColumnScope(cluster, request));
  SortDistinct(scope.keys);
  return scope;
}

std::string DescribeErasedKey(const ErasureRequest& request,
                              const ErasureScope& scope, uint64_t key) {
  const auto found = std::ranges::find(scope.value_keys, key);
  if (found == scope.value_keys.end()) return absl::StrCat("key ", key);
  return "the value " +
         Quoted(request.values[found - scope.value_keys.begin()]);
}

std::vector<std::string> FindWorkerJobTables(Cluster& cluster,
                                             const ErasureScope& scope) {
  std::set<std::string> names;
  for (const Table& table : scope.tables) {
    const std::string prefix = PrefixOfKeyTable(table.name());
    if (prefix.empty()) continue;
    names.insert({prefix + ".uses", prefix + ".use_lists"});
    for (const char* copy : kBestCopyInfixes) {
      names.insert(
          absl::StrCat(prefix, copy, table.name().substr(prefix.size())));
    }
  }
  std::erase_if(names, [&](const std::string& name) {
    return !cluster.OpenTable(name).ok();
  });
  return {names.begin(), names.end()};
}

std::set<std::string> FindRelatedTables(const std::vector<ModelInfo>& models,
                                        const ErasureScope& scope) {
  std::set<std::string> erased;
  for (const Table& table : scope.tables) erased.insert(table.name());
  std::set<std::string> parameters;
  for (const ModelInfo& model : models) {
    for (const ModelEntry& entry : model.entries) {
      if (erased.contains(entry.table)) parameters.insert(entry.name);
    }
  }
  std::set<std::string> related;
  for (const ModelInfo& model : models) {
    for (const ModelEntry& entry : model.entries) {
      if (parameters.contains(entry.name) && HasKeyedTable(entry) &&
          !erased.contains(entry.table)) {
        related.insert(entry.table);
      }
    }
  }
  return related;
}

}  // namespace paramo::model
