#include "client/cli/commands/erasure_scope.h"

#include <algorithm>
#include <optional>
#include <set>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/commands/table_rows.h"
#include "client/model/former_names.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/model/schema_rows.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"

namespace paramo::cli {
namespace {

// The tables of paramo-worker's models that have a row for each feature key.
constexpr const char* kKeyTableSuffixes[] = {".weight", ".embedding",
                                             ".key_rows"};
// What early stopping inserts before those suffixes for its copies.
constexpr const char* kBestCopies[] = {".best0", ".best1"};

// Returns an empty text unless the table has one of kKeyTableSuffixes.
std::string PrefixOfKeyTable(const std::string& table) {
  const auto matches = [&](const char* end) { return table.ends_with(end); };
  if (std::ranges::none_of(kKeyTableSuffixes, matches)) return "";
  return table.substr(0, table.rfind('.'));
}

absl::StatusOr<std::optional<Table>> OpenTableIfPresent(
    Cluster& cluster, const std::string& name) {
  if (name.size() > kTableNameBytesMax) return std::nullopt;
  const auto table = cluster.OpenTable(name);
  if (table.status().code() == Code::kNotFound) return std::nullopt;
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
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
    PARAMO_ASSIGN_OR_RETURN(TableRows rows, PullRows(*table, keys));
    return std::move(rows.values);
  });
}

absl::StatusOr<std::vector<uint64_t>> ComputeValueKeys(
    const ModelSchema& schema, const ErasureArguments& arguments) {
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
  if (!std::ranges::contains(columns, arguments.column)) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the model has no categorical or multi-valued column ",
        Quoted(arguments.column), "; it has ",
        columns.empty() ? "none"
                        : Printable(absl::StrJoin(columns, ", "), 1024)));
  }
  const uint64_t column = ColumnKey(arguments.column, format.key_version);
  std::vector<uint64_t> keys;
  keys.reserve(arguments.keys.size());
  for (const std::string& value : arguments.keys) {
    keys.push_back(CategoryKey(column, value, format.key_version));
  }
  return keys;
}

// An earlier state of the model may have had the other layout.
std::vector<std::string> ListKeyTableNames(const std::string& prefix) {
  std::vector<std::string> names;
  for (const char* suffix : kKeyTableSuffixes) {
    names.push_back(prefix + suffix);
    for (const char* copy : kBestCopies) {
      names.push_back(absl::StrCat(prefix, copy, suffix));
    }
  }
  std::erase_if(names, [](const std::string& name) {
    return name.size() > kTableNameBytesMax;
  });
  return names;
}

// Fills in `models` and `former_tables`.
absl::Status AddFormerTables(Cluster& cluster, ErasureScope& scope) {
  auto models = ListModels(cluster);
  PARAMO_RETURN_IF_ERROR(FromClient(models.status()));
  scope.models = *std::move(models);
  for (const ModelInfo& owner : scope.models) {
    for (const Table& table : scope.tables) {
      if (!std::ranges::contains(owner.tables, table.name())) continue;
      PARAMO_ASSIGN_OR_RETURN(const auto names,
                              model::FormerNames::Fetch(cluster, owner.name));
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
  scope.names.push_back(ListKeyTableNames(prefix));
  PARAMO_RETURN_IF_ERROR(AddFormerTables(cluster, scope));
  for (const std::string& table : scope.former_tables) {
    const std::string former = PrefixOfKeyTable(table);
    const std::vector<std::string> names =
        former.empty() ? std::vector{table} : ListKeyTableNames(former);
    if (!std::ranges::contains(scope.names, names)) {
      scope.names.push_back(names);
    }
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

absl::StatusOr<ErasureScope> FindColumnScope(
    Cluster& cluster, const ErasureArguments& arguments) {
  std::string prefix = PrefixOfKeyTable(arguments.table);
  if (prefix.empty()) prefix = arguments.table;
  PARAMO_ASSIGN_OR_RETURN(const auto schema,
                          FetchBuiltInSchema(cluster, prefix));
  if (!schema) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the cluster has no logistic or deepfm model named ", Printable(prefix),
        ", which --column needs; if the model was deleted and has versions, "
        "run `paramo model resume` first, and then erase the key"));
  }
  ErasureScope scope;
  PARAMO_ASSIGN_OR_RETURN(scope.keys, ComputeValueKeys(*schema, arguments));
  PARAMO_RETURN_IF_ERROR(AddKeyTables(cluster, prefix, scope));
  return scope;
}

}  // namespace

absl::StatusOr<std::vector<uint64_t>> ParseErasedKeys(
    const std::vector<std::string>& texts) {
  std::vector<uint64_t> keys;
  for (const std::string& text : texts) {
    uint64_t key = 0;
    if (int64_t negative = 0; absl::SimpleAtoi(text, &negative)) {
      key = static_cast<uint64_t>(negative);
    } else if (!absl::SimpleAtoi(text, &key)) {
      return absl::InvalidArgumentError(absl::StrCat(
          "--key ", Printable(text, 64),
          ": expected a 64-bit integer; for a value of a built-in model, add "
          "--column NAME"));
    }
    keys.push_back(key);
  }
  return keys;
}

absl::StatusOr<ErasureScope> FindErasureScope(
    Cluster& cluster, const ErasureArguments& arguments) {
  if (!arguments.column.empty()) return FindColumnScope(cluster, arguments);
  const auto table = cluster.OpenTable(arguments.table);
  if (table.status().code() == Code::kNotFound) {
    PARAMO_RETURN_IF_ERROR(CheckIsNoModelName(cluster, arguments.table));
  }
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  if (!table->info().spec.shape.empty()) {
    return absl::InvalidArgumentError(
        absl::StrCat(Printable(arguments.table),
                     " is a dense tensor, which has no keys to erase"));
  }
  ErasureScope scope;
  PARAMO_ASSIGN_OR_RETURN(scope.keys, ParseErasedKeys(arguments.keys));
  const std::string prefix =
      scope.keys.empty() ? "" : PrefixOfKeyTable(arguments.table);
  PARAMO_ASSIGN_OR_RETURN(const auto schema,
                          FetchBuiltInSchema(cluster, prefix));
  if (schema) {
    scope.may_be_raw_ids = schema->format.csv() && schema->buckets == 0;
    PARAMO_RETURN_IF_ERROR(AddKeyTables(cluster, prefix, scope));
  } else {
    scope.tables.push_back(*table);
    scope.names.push_back({arguments.table});
    if (scope.keys.empty()) return scope;
    PARAMO_RETURN_IF_ERROR(AddFormerTables(cluster, scope));
    for (const std::string& former : scope.former_tables) {
      scope.names.push_back({former});
    }
  }
  return scope;
}

std::vector<std::string> FindWorkerJobTables(Cluster& cluster,
                                             const ErasureScope& scope) {
  std::set<std::string> names;
  for (const Table& table : scope.tables) {
    const std::string prefix = PrefixOfKeyTable(table.name());
    if (prefix.empty()) continue;
    names.insert({prefix + ".uses", prefix + ".use_lists"});
    for (const char* copy : kBestCopies) {
      names.insert(
          absl::StrCat(prefix, copy, table.name().substr(prefix.size())));
    }
  }
  std::erase_if(names, [&](const std::string& name) {
    return !cluster.OpenTable(name).ok();
  });
  return {names.begin(), names.end()};
}

std::set<std::string> FindRelatedTables(const ErasureScope& scope) {
  std::set<std::string> erased;
  for (const Table& table : scope.tables) erased.insert(table.name());
  std::set<std::string> parameters;
  for (const ModelInfo& model : scope.models) {
    for (const ModelEntry& entry : model.entries) {
      if (erased.contains(entry.table)) parameters.insert(entry.name);
    }
  }
  std::set<std::string> related;
  for (const ModelInfo& model : scope.models) {
    for (const ModelEntry& entry : model.entries) {
      if (parameters.contains(entry.name) && HasKeyedTable(entry) &&
          !erased.contains(entry.table)) {
        related.insert(entry.table);
      }
    }
  }
  return related;
}

}  // namespace paramo::cli
