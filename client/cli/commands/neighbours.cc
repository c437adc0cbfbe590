#include "client/cli/commands/neighbours.h"

#include <zlib.h>

#include <algorithm>
#include <cerrno>
#include <cmath>
#include <memory>
#include <span>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/string_view.h"
#include "common/base/log.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/hash/name_key.h"
#include "common/ranking/queries.h"
#include "common/ranking/search_filter.h"
#include "paramo/feature_key.h"

namespace paramo::cli {
namespace {

// The servers score in f32, so their cosines may be off by about this much.
constexpr double kScoreError = 1e-4;

// Longer lines are cut, because no name is that long.
constexpr int kLineBytes = 4096;

double Dot(const float* a, const float* b, size_t dim) {
  double sum = 0;
  for (size_t i = 0; i < dim; ++i) sum += double{a[i]} * b[i];
  return sum;
}

absl::Status NoSuchRow(uint64_t key) {
  return absl::NotFoundError(absl::StrCat("no row of the table has key ", key));
}

// Merges `rows` into `nearest`, the `k` best neighbours so far of the row that
// has `key` and begins with the values `centre`.
void MergeNearest(const TableRows& rows, uint64_t key,
                  std::span<const float> centre, size_t k,
                  std::vector<Neighbour>& nearest) {
  const size_t dim = centre.size();
  const double length = std::sqrt(Dot(centre.data(), centre.data(), dim));
  for (size_t i = 0; i < rows.keys.size(); ++i) {
    const float* row = &rows.values[i * rows.dim];
    const double lengths = length * std::sqrt(Dot(row, row, dim));
    if (rows.keys[i] == key || !(lengths > 0)) continue;
    nearest.push_back({rows.keys[i], Dot(centre.data(), row, dim) / lengths});
  }
  k = std::min(k, nearest.size());
  std::partial_sort(nearest.begin(), nearest.begin() + static_cast<long>(k),
                    nearest.end(), [](const Neighbour& a, const Neighbour& b) {
                      return a.cosine != b.cosine ? a.cosine > b.cosine
                                                  : a.key < b.key;
                    });
  nearest.resize(k);
}

// Pulls the rows of `keys` in batches, and returns the best of them.
absl::StatusOr<std::vector<Neighbour>> PullAndRank(
    const Table& table, const NeighbourQuery& query,
    const std::vector<float>& centre, std::span<const uint64_t> keys) {
  std::vector<Neighbour> nearest;
  while (!keys.empty()) {
    const auto batch =
        SliceUpTo(keys, 0, std::max<size_t>(1, kPullFloats / table.dim()));
    PARAMO_ASSIGN_OR_RETURN(const TableRows rows,
                            PullRows(table, {batch.begin(), batch.end()}));
    MergeNearest(rows, query.key,
                 {centre.data(), centre.size() - query.ignored_values}, query.k,
                 nearest);
    keys = keys.subspan(batch.size());
  }
  return nearest;
}

// Lets the servers choose candidates, and ranks those in double precision. It
// asks for more than k, because the row itself and rows of zeros take places.
// Errors: FAILED_PRECONDITION  a server is too old, or a limit is exceeded
absl::StatusOr<std::vector<Neighbour>> SearchOnServers(
    const Table& table, const NeighbourQuery& query) {
  const absl::Status too_large = absl::FailedPreconditionError("too large");
  if (query.k >= kTopKMax ||
      (query.allow && query.allow->size() > kFilterKeysMax)) {
    return too_large;
  }
  const Result<RowBatch> centre = table.Read({&query.key, 1});
  PARAMO_RETURN_IF_ERROR(FromClient(centre.status()));
  if (centre->counters[0].count <
      std::max<uint32_t>(1, table.info().spec.admit_after)) {
    return NoSuchRow(query.key);
  }
  if (Dot(centre->values.data(), centre->values.data(), table.dim()) == 0) {
    return std::vector<Neighbour>();
  }
  TopKOptions options;
  options.metric = TopKOptions::Metric::kCosine;
  options.allow = query.allow;
  for (size_t count = std::min(2 * query.k + 32, kTopKMax);; count = kTopKMax) {
    const Result<TopKRows> best = table.TopK(centre->values, count, options);
    PARAMO_RETURN_IF_ERROR(FromClient(best.status()));
    PARAMO_ASSIGN_OR_RETURN(
        auto nearest, PullAndRank(table, query, centre->values, best->keys));
    if (best->columns < count) return nearest;  // there are no other rows
    const bool is_full = nearest.size() == query.k;
    // A tie among more than kTopKMax rows is not worth pulling the table.
    if (count == kTopKMax) {
      if (is_full) return nearest;
      return too_large;
    }
    if (is_full && nearest.back().cosine > best->scores.back() + kScoreError)
      return nearest;
  }
}

}  // namespace

absl::StatusOr<std::vector<Neighbour>> Nearest(const TableRows& rows,
                                               uint64_t key, size_t k) {
  const auto found = std::lower_bound(rows.keys.begin(), rows.keys.end(), key);
  if (found == rows.keys.end() || *found != key) return NoSuchRow(key);
  const auto self = static_cast<size_t>(found - rows.keys.begin());
  std::vector<Neighbour> nearest;
  MergeNearest(rows, key, {&rows.values[self * rows.dim], rows.dim}, k,
               nearest);
  return nearest;
}

absl::StatusOr<std::vector<Neighbour>> FindNeighbours(
    Cluster& cluster, const Table& table, const NeighbourQuery& query) {
  if (query.ignored_values == 0) {
    auto found = SearchOnServers(table, query);
    if (!absl::IsFailedPrecondition(found.status())) return found;
  }
  PARAMO_ASSIGN_OR_RETURN(auto keys, ListKeys(cluster, table, query.timeout));
  if (!std::ranges::binary_search(keys, query.key)) return NoSuchRow(query.key);
  if (query.allow) {
    std::erase_if(keys, [&](uint64_t key) {
      return !std::ranges::binary_search(*query.allow, key);
    });
  }
  PARAMO_ASSIGN_OR_RETURN(const TableRows centre, PullRows(table, {query.key}));
  return PullAndRank(table, query, centre.values, keys);
}

uint64_t KeyNames::KeyOf(absl::string_view name, const std::string& column) {
  return column.empty() ? NameKey(name)
                        : FeatureKey(column, {name.data(), name.size()});
}

absl::StatusOr<KeyNames> KeyNames::Read(const std::string& file,
                                        const std::string& column) {
  errno = 0;
  const std::unique_ptr<gzFile_s, int (*)(gzFile)> in(
      gzopen(file.c_str(), "rb"), gzclose);
  if (in == nullptr) {
    return ErrnoStatus(errno != 0 ? errno : ENOMEM,
                       absl::StrCat("opening ", Printable(file)));
  }
  constexpr absl::string_view kField = "Package:";
  KeyNames names;
  KeyNames packages;
  char line[kLineBytes];
  bool starts = true;  // this piece begins a line
  while (gzgets(in.get(), line, sizeof(line)) != nullptr) {
    const absl::string_view text(line);
    if (starts && !text.empty()) {
      const bool package = absl::StartsWith(text, kField);
      const absl::string_view name = absl::StripAsciiWhitespace(
          package ? text.substr(kField.size()) : text);
      // In a package list, only the Package lines count.
      if (!name.empty() && (package || packages.names_.empty())) {
        (package ? packages : names)
            .names_.try_emplace(KeyOf(name, column), name.data(), name.size());
      }
    }
    starts = !text.empty() && text.back() == '\n';
  }
  int code = Z_OK;
  const char* why = gzerror(in.get(), &code);
  if (code != Z_OK && code != Z_STREAM_END) {
    return absl::DataLossError(
        absl::StrCat(Printable(file), ": is damaged (", why, ")"));
  }
  if (!packages.names_.empty()) names = std::move(packages);
  if (names.names_.empty()) {
    return absl::InvalidArgumentError(absl::StrCat(
        Printable(file),
        ": holds no names; give one per line, such as `apt-cache pkgnames` "
        "prints, or what `apt-cache dumpavail` prints"));
  }
  return names;
}

std::vector<uint64_t> KeyNames::Keys() const {
  std::vector<uint64_t> keys;
  keys.reserve(names_.size());
  for (const auto& [key, name] : names_) keys.push_back(key);
  std::ranges::sort(keys);
  return keys;
}

std::string KeyNames::NameOf(uint64_t key) const {
  const auto found = names_.find(key);
  return found != names_.end() ? found->second : absl::StrCat(key);
}

}  // namespace paramo::cli
