// The names of erasure logs, which are the record stores that hold the hashes
// of a table's erased keys (docs/formats/erasures.md).
#pragma once

#include <array>
#include <string>
#include <string_view>
#include <vector>

#include "common/routing/record_table.h"

namespace paramo {

inline constexpr std::string_view kTableLogSuffix = ".erased-keys";
inline constexpr std::string_view kModelLogSuffix = ".erased-values";

// The tables of a built-in model that have a row for each feature key.
inline constexpr std::array kKeyTableSuffixes = {".weight", ".embedding",
                                                 ".key_rows"};
// What early stopping inserts before those suffixes for its copies.
inline constexpr std::array kBestCopyInfixes = {".best0", ".best1"};

constexpr bool IsErasureLogName(std::string_view name) {
  return name.ends_with(kTableLogSuffix) || name.ends_with(kModelLogSuffix);
}

// Lists of tables and snapshots leave such a table out. `spec` is a
// v1::TableSpec.
template <typename Spec>
bool IsErasureLog(const Spec& spec) {
  return IsErasureLogName(spec.name()) &&
         IsRecordStore(spec.dim(), spec.seed());
}

// Returns an empty text unless the table has one of kKeyTableSuffixes.
std::string PrefixOfKeyTable(std::string_view table);

// The log of one table, and the log that a built-in model's tables share.
std::string TableLogName(std::string_view table);
std::string ModelLogName(std::string_view prefix);

// Returns the one or two logs whose erasures apply to a table of that name.
std::vector<std::string> ListErasureLogs(std::string_view table);

}  // namespace paramo
