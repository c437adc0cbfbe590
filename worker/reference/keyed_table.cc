#include "worker/reference/keyed_table.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/slice.h"
#include "worker/model/initial_weights.h"

namespace paramo {
namespace {

constexpr uint32_t kNoRow = UINT32_MAX;
constexpr size_t kPieceKeys = 2048;  // about 100 us
constexpr size_t kPrefetchKeys = 8;

}  // namespace

KeyedTable::KeyedTable(const JobFile& job, const SparseTable& table,
                       uint64_t seed, const TableState& start)
    : dim_(table.dim),
      uniform_(table.uniform),
      seed_(seed),
      lists_keys_(!table.keys.empty() && start.keys.empty()),
      threads_(job.threads),
      table_(job, table.dim, start.values),
      last_uses_(start.last_uses) {
  const size_t width = table_.rule().slot_floats();
  for (size_t row = 0; row < start.keys.size(); ++row) {
    numbers_[start.keys[row]] = row;
    table_.rule().SetState(row, SliceUpTo(start.slots, row * width, width),
                           start.steps.empty() ? 0 : start.steps[row]);
  }
  Select(table.keys);
}

std::span<const float> KeyedTable::Select(std::span<const uint64_t> keys) {
  selected_.resize(keys.size());
  selected_rows_.resize(keys.size() * dim_);
  const auto row_of = [this](size_t k) {
    return std::span(&selected_rows_[k * dim_], dim_);
  };
  threads_.ForRanges(keys.size(), kPieceKeys, [&](size_t begin, size_t end) {
    for (size_t k = begin; k < end; ++k) {
      numbers_.prefetch(keys[std::min(k + kPrefetchKeys, end - 1)]);
      const auto found = numbers_.find(keys[k]);
      selected_[k] = found != numbers_.end() ? found->second : kNoRow;
      if (selected_[k] == kNoRow) continue;
      __builtin_prefetch(table_.Row(selected_[k]).data());
    }
    for (size_t k = begin; k < end; ++k) {
      if (selected_[k] != kNoRow) {
        std::ranges::copy(table_.Row(selected_[k]), row_of(k).begin());
      } else if (uniform_ > 0) {
        UniformRow(uniform_, seed_, keys[k], {row_of(k).data(), dim_});
      } else {
        std::ranges::fill(row_of(k), 0.0f);
      }
    }
  });
  std::vector<float> added;
  for (size_t k = 0; k < keys.size(); ++k) {
    if (selected_[k] < last_uses_.size()) last_uses_[selected_[k]] = 0;
    if (selected_[k] != kNoRow) continue;
    selected_[k] = numbers_.size();
    numbers_.emplace(keys[k], selected_[k]);
    added.insert(added.end(), row_of(k).begin(), row_of(k).end());
  }
  table_.Append(added);
  return selected_rows_;
}

std::vector<float> KeyedTable::Read(std::span<const uint64_t> keys) const {
  std::vector<float> rows(keys.size() * dim_);
  for (size_t k = 0; k < keys.size(); ++k) {
    numbers_.prefetch(keys[std::min(k + kPrefetchKeys, keys.size() - 1)]);
    const auto found = numbers_.find(keys[k]);
    if (found == numbers_.end()) continue;
    std::ranges::copy(table_.Row(found->second), &rows[k * dim_]);
  }
  return rows;
}

TableState KeyedTable::Finish() && {
  std::vector<std::pair<uint64_t, uint32_t>> rows(numbers_.size());
  for (const auto& entry : std::exchange(numbers_, {})) {
    rows[entry.second] = entry;
  }
  if (!lists_keys_) std::ranges::sort(rows);
  TableState state;
  state.values.reserve(rows.size() * dim_);
  const auto later_row = [&](size_t done) {
    return rows[std::min(done + kPrefetchKeys, rows.size() - 1)].second;
  };
  for (const auto& [key, row] : rows) {
    __builtin_prefetch(table_.Row(later_row(state.keys.size())).data());
    state.keys.push_back(key);
    if (!last_uses_.empty()) {
      state.last_uses.push_back(row < last_uses_.size() ? last_uses_[row] : 0);
    }
    const std::span<const float> values = table_.Row(row);
    state.values.insert(state.values.end(), values.begin(), values.end());
  }
  table_.TakeValues();  // frees their memory for the slots
  state.slots.reserve(rows.size() * table_.rule().slot_floats());
  for (const auto& [key, row] : rows) {
    table_.rule().Prefetch(later_row(state.steps.size()));
    state.steps.push_back(table_.rule().AppendState(row, state.slots));
  }
  return state;
}

}  // namespace paramo
