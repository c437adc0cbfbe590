// The mean gradient of a closed round, computed row by row on demand.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>

#include "absl/container/flat_hash_map.h"
#include "absl/container/inlined_vector.h"
#include "absl/functional/function_ref.h"
#include "common/mem/arena.h"
#include "server/shard/rounds/round.h"

namespace paramo {

// The mean gradient for some rows of one table.
// Shapes: keys [n], distinct; rows [n][dim] f32 at any alignment.
struct MeanGradient {
  TableId table = 0;
  TableShard* target = nullptr;  // as in RoundMean::TableInfo
  std::span<const Key> keys;
  std::span<const float* const> rows;
  double lr_scale = 1;
};

// mean = sum over workers, in order of worker id and then of sequence, of
// (examples of the step / examples of the round) x gradient. Each term is added
// with one fused multiply-add, so the bits do not depend on the arrival order.
//
// Rows are selected and then summed, each at most once. A row's *place* is its
// position in the order of selection. All tables share the arrays below, which
// lie in one arena.
// Threads: one at a time.
class RoundMean {
 public:
  static constexpr uint32_t kNone = KeyNumbers::kNone;

  struct TableInfo {
    uint32_t dim = 0;           // 0: the table was dropped
    bool takes_latest = false;  // a row gets its last term instead of the mean
    Lsn newest_lsn = 0;         // before the round
    TableShard* target = nullptr;  // passed on, and not used here
  };
  // Selected keys of one table.
  struct Selection {
    TableShard* target = nullptr;
    std::span<const Key> keys;
    uint32_t first_place = 0;
    uint32_t table_index = 0;
  };

  // Cost: linear in the contributed keys.
  RoundMean(Round round, absl::FunctionRef<TableInfo(TableId)> describe);

  // Whether the budget for requests covers the memory of this object.
  bool charged() const { return charged_; }
  size_t rows() const { return round_.keys.size(); }  // at most
  // Null if the round has nothing for the table.
  const TableInfo* Find(TableId table) const;

  // Selects the rows of `keys`, unless they were selected before. Writes their
  // places to `places` [keys.size()], and kNone if the round has no such row.
  void Select(TableId table, std::span<const Key> keys, uint32_t* places);
  void SelectRest();
  std::span<const Selection> selected() const { return selected_; }
  // [rows() + 1], uninitialized. The caller may keep a number for each place.
  uint32_t* notes() { return notes_; }

  // Passes the selected rows to `apply` in order, a few hundred at a time, and
  // clears the selection.
  void Sum(absl::FunctionRef<void(const MeanGradient&)> apply);

 private:
  // A part of a contribution with its share of the round.
  struct Share {
    const ContributedRows* part;
    const uint32_t* numbers;  // of its keys
    const Codec* codec;
    float weight;
    uint32_t table_index;
  };
  // One gradient row. The terms of a key form a list in the order of the sum.
  struct Term {
    const float* row;
    uint32_t share;
    uint32_t next;
  };
  struct Row {
    uint32_t first_term = kNone;  // kNone again once the row is selected
    uint32_t place = kNone;
  };
  struct Table {
    TableId id;
    TableInfo info;
    std::optional<double> lr_scale;  // unless its shares differ in that
    uint32_t begin = 0;              // its rows in order_
    uint32_t end = 0;
  };

  void AllocateArrays();
  void ListShares(absl::FunctionRef<TableInfo(TableId)> describe);
  void AddShare(const ContributedRows& part, const uint32_t* numbers,
                float weight, absl::FunctionRef<TableInfo(TableId)> describe);
  void PrependTerms(uint32_t share, uint32_t& term_count);
  void EndSelection(uint32_t table_index, uint32_t end);
  void SumSelection(const Selection& selection,
                    absl::FunctionRef<void(const MeanGradient&)> apply);
  double MeanLrScale(const Term& first) const;
  void SumTerms(const Term& first, uint32_t dim, float* decoded,
                float* sum) const;
  float* Scratch(size_t floats);

  Round round_;
  bool charged_ = true;
  absl::InlinedVector<Table, 64> tables_;
  absl::flat_hash_map<TableId, uint32_t> table_indices_;
  Arena arena_;
  Share* shares_ = nullptr;  // in the order of the sum
  uint32_t share_count_ = 0;
  Term* terms_ = nullptr;
  // By number in round_.keys. One more row stands for all other keys.
  Row* rows_ = nullptr;
  uint32_t* order_ = nullptr;  // numbers, table by table

  absl::InlinedVector<Selection, 64> selected_;
  uint32_t places_ = 0;                 // rows selected so far
  Key* selected_keys_ = nullptr;        // by place, as are the next two
  uint32_t* selected_terms_ = nullptr;  // the first of each
  uint32_t* notes_ = nullptr;
  std::unique_ptr<float[]> scratch_;
  size_t scratch_floats_ = 0;
};

}  // namespace paramo
