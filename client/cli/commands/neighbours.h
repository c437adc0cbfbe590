// Finds the rows of a table that have the most similar direction, and the names
// of their keys.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "client/cli/commands/table_rows.h"

namespace paramo::cli {

struct Neighbour {
  uint64_t key = 0;
  double cosine = 0;
};

// Returns the `k` other rows with the largest cosine to row `key`, the lowest
// key first among equals. A row of zeros has no cosine, and is left out.
// Errors: NOT_FOUND  no row has that key
// Cost:   one pass over all rows.
absl::StatusOr<std::vector<Neighbour>> Nearest(const TableRows& rows,
                                               uint64_t key, size_t k);

struct NeighbourQuery {
  uint64_t key = 0;
  size_t k = 0;
  // If set, only these keys are candidates. They ascend.
  std::optional<std::vector<uint64_t>> allow = std::nullopt;
  absl::Duration timeout;  // see ListKeys
  // The values at the end of each row that do not count. Only a query without
  // such values lets the servers search.
  size_t ignored_values = 0;
};

// Returns what Nearest would return for all rows of `table`.
// Errors: as Nearest, and those of the cluster
// Cost:   the servers search, and send at most two sets of kTopKMax rows. If
//         they cannot, this lists all keys and pulls the candidates in batches.
absl::StatusOr<std::vector<Neighbour>> FindNeighbours(
    Cluster& cluster, const Table& table, const NeighbourQuery& query);

// Maps keys that are hashes of names (NameKey) back to the names.
class KeyNames {
 public:
  // Reads one name per line, or the `Package:` lines of a Debian package list.
  // The file may be compressed with gzip.
  // Errors: those of the file system; DATA_LOSS; INVALID_ARGUMENT when it has
  //         no names
  static absl::StatusOr<KeyNames> Read(const std::string& file,
                                       const std::string& column = "");

  // Returns the key of a value in a data file's `column`, or NameKey(name) if
  // `column` is empty.
  static uint64_t KeyOf(absl::string_view name, const std::string& column);

  // Returns the name of `key`, or the key itself in decimal.
  std::string NameOf(uint64_t key) const;
  bool Has(uint64_t key) const { return names_.count(key) > 0; }
  std::vector<uint64_t> Keys() const;  // ascending

 private:
  std::unordered_map<uint64_t, std::string> names_;
};

}  // namespace paramo::cli
