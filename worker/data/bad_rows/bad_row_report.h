// Counts the skipped rows of all blocks, and holds them to data.max_bad_rows.
#pragma once

#include <array>
#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/features/example.h"
#include "worker/data/formats/bad_row.h"

namespace paramo {

struct DataBlock;

struct BadRowCounts {
  uint64_t& operator[](BadCause cause) {
    return by_cause[static_cast<size_t>(cause)];
  }
  uint64_t Total() const;
  // Returns a text such as "2 with a bad label, 1 with a bad weight".
  std::string Describe() const;
  // Returns `bad_rows`, and `bad_rows_CAUSE` for each cause that occurs. A job
  // that allows no bad rows has no figures.
  std::vector<std::pair<std::string, double>> ListFigures(
      const BadRowLimit& limit) const;

  std::array<uint64_t, static_cast<size_t>(BadCause::kCount)> by_cause = {};
};

// The skipped rows of one block.
struct BlockBadRows {
  struct Place {
    BadCause cause = BadCause::kColumns;
    uint64_t line = 0;  // as in Position
    std::string problem;
  };

  void Add(const BadRow& row, uint64_t line);

  BadRowCounts counts;
  std::vector<Place> places;  // the first few of each cause
  uint64_t lines = 0;         // BlockRead::lines, which numbers later blocks
};

// Takes blocks in the order of the data, and drops all but their first few
// places of each cause.
void KeepFirstPlaces(std::vector<BlockBadRows>& blocks);

std::string EncodeBadRows(std::span<const BlockBadRows> blocks);
// Errors: DATA_LOSS
absl::StatusOr<std::vector<BlockBadRows>> DecodeBadRows(
    absl::string_view record);

// Returns a text such as "data.max_bad_rows allows 0.1%".
std::string DescribeLimit(const BadRowLimit& limit);

// Logs the skipped rows of all data with their first few places, and returns
// their counts. `examples` counts the other rows.
// Shapes: skipped [n], for the first n blocks.
// Errors: INVALID_ARGUMENT if the skipped rows exceed `limit`.
absl::StatusOr<BadRowCounts> ReportBadRows(
    std::span<const DataBlock> blocks, std::span<const BlockBadRows> skipped,
    uint64_t examples, const BadRowLimit& limit);

}  // namespace paramo
