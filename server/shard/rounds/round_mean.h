// The mean gradient of a closed round, computed row by row on demand.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/functional/function_ref.h"
#include "absl/types/span.h"
#include "server/shard/rounds/round.h"

namespace paramo {

// The mean gradient for some rows of one table.
// Shapes: keys [n], distinct; rows [n][dim] f32 at any alignment.
struct MeanGradient {
  TableId table = 0;
  absl::Span<const Key> keys;
  absl::Span<const float* const> rows;
  double lr_scale = 1;
};

// mean = sum over workers, in order of worker id and then of sequence, of
// (examples of the step / examples of the round) x gradient. Each term is added
// with one fused multiply-add, so the bits do not depend on the arrival order.
//
// Rows are selected and then summed, each at most once. Threads: one at a time.
class RoundMean {
 public:
  struct TableInfo {
    uint32_t dim = 0;           // 0: the table was dropped
    bool takes_latest = false;  // a row gets its last term instead of the mean
    Lsn newest_lsn = 0;         // before the round
  };
  // Selected keys of one table.
  struct Selection {
    TableId table = 0;
    uint32_t dim = 0;
    absl::Span<const Key> keys;
  };

  // Cost: linear in the contributed keys.
  RoundMean(Round round, absl::FunctionRef<TableInfo(TableId)> describe);

  // Whether the budget for requests covers the memory of this object.
  bool charged() const { return charged_; }
  size_t rows() const { return rows_.size(); }  // at most
  // Null if the round has nothing for the table.
  const TableInfo* Find(TableId table) const;

  // Selects the rows of `keys`. Writes the indices of the keys that the round
  // may change to `shared` [keys.size()], and returns how many there are.
  size_t Select(TableId table, absl::Span<const Key> keys, uint32_t* shared);
  void SelectRest();
  absl::Span<const Selection> selected() const { return selected_; }

  // Passes the selected rows to `apply` in order, a few hundred at a time, and
  // clears the selection.
  void Sum(absl::FunctionRef<void(const MeanGradient&)> apply);

 private:
  static constexpr uint32_t kNone = KeyNumbers::kNone;

  // A part of a contribution with its share of the round.
  struct Share {
    const Codec* codec;
    double lr_scale;
    float weight;
  };
  // One gradient row. The terms of a key form a list in the order of the sum.
  struct Term {
    const float* row;
    uint32_t share;
    uint32_t next;
  };
  // The rows of a table form a list too.
  struct Row {
    uint32_t first_term = kNone;  // kNone again once the row is selected
    uint32_t next = kNone;
  };
  struct Table {
    TableInfo info;
    uint32_t first_row = kNone;
  };

  void Prepend(const ContributedRows& part, const uint32_t* numbers,
               float weight, Table& table);
  void SelectRow(uint32_t number);
  void EndSelection(TableId table, uint32_t dim, size_t begin);
  void SumSelection(const Selection& selection,
                    absl::FunctionRef<void(const MeanGradient&)> apply);
  double MeanLrScale(const Term& first) const;
  void SumTerms(const Term& first, uint32_t dim, float* decoded,
                float* sum) const;

  Round round_;
  bool charged_ = true;
  absl::flat_hash_map<TableId, Table> tables_;
  std::vector<Share> shares_;
  std::vector<Term> terms_;
  std::vector<Row> rows_;  // by number in round_.keys

  std::vector<Selection> selected_;
  std::vector<Key> selected_keys_;  // reserved for all rows, so they never move
  std::vector<uint32_t> selected_terms_;  // the first of each
  std::vector<float> scratch_;
};

}  // namespace paramo
