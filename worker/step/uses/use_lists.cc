#include "worker/step/uses/use_lists.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {
namespace {

constexpr size_t kListRowFloats = 1024;
constexpr size_t kListRowsPerCall = 1024;  // 4 MiB
// Tells the table from a user's table of that name.
constexpr uint64_t kUseListsSeed = 0x6c69737473;  // "lists"

// A float holds an integer of 24 bits exactly.
constexpr int kDigitBits = 24;
constexpr uint64_t kDigitEnd = uint64_t{1} << kDigitBits;
constexpr size_t kCountFloats = 4;  // three digits of the key, and the uses

// The other areas are the milestones.
enum class ListArea { kPlan = 1, kCounts = 2, kUses = 3, kBatches = 7 };

// From the highest bits: 4 for the area, 12 for the share, 24 for the part and
// 24 for the row.
template <typename Area>
uint64_t FirstKeyOf(Area area, ListId id = {}) {
  static_assert(kWorkersPerJobMax <= 1 << 12);
  return static_cast<uint64_t>(area) << 60 | uint64_t{id.share} << 48 |
         uint64_t{id.part} << kDigitBits;
}

std::vector<uint64_t> RowKeys(uint64_t first, size_t floats) {
  std::vector<uint64_t> keys((floats + kListRowFloats - 1) / kListRowFloats);
  std::iota(keys.begin(), keys.end(), first);
  return keys;
}

bool IsDigit(float value) { return value >= 0 && value < kDigitEnd; }

void EncodeCount(KeyCount count, float* out) {
  out[0] = static_cast<float>(count.key % kDigitEnd);
  out[1] = static_cast<float>((count.key >> kDigitBits) % kDigitEnd);
  out[2] = static_cast<float>(count.key >> 2 * kDigitBits);
  out[3] = static_cast<float>(count.uses);
}

// Returns no uses for values that EncodeCount does not write.
KeyCount DecodeCount(const float* in) {
  constexpr float kUsesEnd = 0x1p63f;
  if (!std::all_of(in, in + 3, IsDigit) || !(in[3] >= 1 && in[3] < kUsesEnd)) {
    return {};
  }
  const auto digit = [in](int i) {
    return uint64_t{static_cast<uint32_t>(in[i])} << i * kDigitBits;
  };
  return {digit(0) | digit(1) | digit(2),
          static_cast<uint64_t>(static_cast<int64_t>(in[3]))};
}

size_t FloatsPerUses(const UsePlan& plan) { return plan.has_tags ? 3 : 1; }

std::string UseListsName(const JobFile& job) {
  return job.table_prefix + ".use_lists";
}

}  // namespace

absl::StatusOr<UseLists> UseLists::Create(Cluster& cluster, const JobFile& job,
                                          uint64_t salt) {
  TableSpec spec;
  spec.name = UseListsName(job);
  spec.dim = kListRowFloats;
  spec.seed = kUseListsSeed;
  Result<Table> table = CreateMetadataTable(cluster, job, spec);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  return UseLists(cluster, *std::move(table), salt);
}

absl::StatusOr<UseLists> UseLists::Open(Cluster& cluster, const JobFile& job,
                                        uint64_t salt) {
  Result<Table> table = cluster.OpenTable(UseListsName(job));
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  if (table->info().spec.seed != kUseListsSeed) {
    return absl::NotFoundError(table->name() + " has no lists of uses");
  }
  return UseLists(cluster, *std::move(table), salt);
}

absl::Status UseLists::Drop(Cluster& cluster, const JobFile& job) {
  const absl::Status opened = Open(cluster, job, /*salt=*/0).status();
  if (absl::IsNotFound(opened)) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(opened);
  return DropIfPresent(cluster, UseListsName(job));
}

absl::Status UseLists::ProposePlan(const UsePlan& plan) const {
  return Write(FirstKeyOf(ListArea::kPlan),
               {static_cast<float>(plan.shares), static_cast<float>(plan.parts),
                plan.has_tags ? 1.0f : 0.0f, plan.rule.adds ? 1.0f : 0.0f});
}

absl::StatusOr<UsePlan> UseLists::FetchPlan() const {
  PARAMO_ASSIGN_OR_RETURN(const auto row, Read(FirstKeyOf(ListArea::kPlan), 4));
  if (row[0] == 0) return absl::NotFoundError(table_.name() + " has no plan");
  if (!std::ranges::all_of(row, IsDigit) || row[0] < 1 ||
      row[0] > kWorkersPerJobMax || row[1] < 1) {
    return Damaged();
  }
  return UsePlan{static_cast<uint32_t>(row[0]), static_cast<uint32_t>(row[1]),
                 row[2] != 0, TagRule{row[3] != 0}};
}

// The first entry has the length of the list in place of a key.
absl::Status UseLists::WriteCounts(ListId id,
                                   std::span<const KeyCount> counts) const {
  std::vector<float> values;
  values.reserve((counts.size() + 1) * kCountFloats + kListRowFloats);
  values.resize((counts.size() + 1) * kCountFloats);
  EncodeCount({counts.size(), 1}, values.data());
  for (size_t i = 0; i < counts.size(); ++i) {
    EncodeCount(counts[i], &values[(i + 1) * kCountFloats]);
  }
  return Write(FirstKeyOf(ListArea::kCounts, id), std::move(values));
}

absl::StatusOr<std::vector<KeyCount>> UseLists::ReadCounts(ListId id) const {
  const uint64_t first = FirstKeyOf(ListArea::kCounts, id);
  PARAMO_ASSIGN_OR_RETURN(auto values, Read(first, kListRowFloats));
  const auto [size, one] = DecodeCount(values.data());
  if (one != 1 || size >= kDigitEnd) return Damaged();
  if (const size_t all = (size + 1) * kCountFloats; all > kListRowFloats) {
    PARAMO_ASSIGN_OR_RETURN(values, Read(first, all));
  }
  std::vector<KeyCount> counts(size);
  for (size_t i = 0; i < size; ++i) {
    counts[i] = DecodeCount(&values[(i + 1) * kCountFloats]);
    if (counts[i].uses == 0) return Damaged();
  }
  return counts;
}

absl::Status UseLists::WriteUses(const UsePlan& plan, ListId id,
                                 std::span<const KeyUses> uses) const {
  std::vector<float> values;
  values.reserve(uses.size() * FloatsPerUses(plan) + kListRowFloats);
  for (const KeyUses& key : uses) {
    values.push_back(key.now);
    if (plan.has_tags) values.insert(values.end(), {key.earlier, key.weight});
  }
  return Write(FirstKeyOf(ListArea::kUses, id), std::move(values));
}

absl::StatusOr<std::vector<UsedKey>> UseLists::ReadUses(const UsePlan& plan,
                                                        ListId id) const {
  PARAMO_ASSIGN_OR_RETURN(const auto counts, ReadCounts(id));
  const size_t width = FloatsPerUses(plan);
  PARAMO_ASSIGN_OR_RETURN(
      const auto values,
      Read(FirstKeyOf(ListArea::kUses, id), counts.size() * width));
  std::vector<UsedKey> keys(counts.size());
  for (size_t i = 0; i < keys.size(); ++i) {
    const float* in = &values[i * width];
    keys[i] = {counts[i].key,
               plan.has_tags ? KeyUses{in[0], in[1], in[2]} : KeyUses{in[0]}};
    if (keys[i].uses.now < 1 || keys[i].uses.earlier < 0) return Damaged();
  }
  return keys;
}

absl::Status UseLists::Reach(Milestone milestone, uint32_t index) const {
  return Write(FirstKeyOf(milestone) + index, {1});
}

absl::StatusOr<bool> UseLists::HasReached(Milestone milestone,
                                          uint32_t index) const {
  PARAMO_ASSIGN_OR_RETURN(const auto row,
                          Read(FirstKeyOf(milestone) + index, 1));
  return row[0] != 0;
}

// Unlike an assign, a gradient leaves the marks of other workers in the row.
UseLists::BatchMarks UseLists::MarkBatches(
    std::span<const uint64_t> batches) const {
  BatchMarks marks;
  auto& [keys, gradients] = marks;
  for (const uint64_t batch : batches) {
    const uint64_t key =
        FirstKeyOf(ListArea::kBatches) + salt_ + batch / kListRowFloats;
    const size_t row = std::ranges::find(keys, key) - keys.begin();
    if (row == keys.size()) {
      keys.push_back(key);
      gradients.resize(keys.size() * kListRowFloats);
    }
    gradients[row * kListRowFloats + batch % kListRowFloats] = -1;
  }
  return marks;
}

absl::StatusOr<std::vector<uint64_t>> UseLists::FindUnmarkedBatches(
    uint64_t count) const {
  PARAMO_ASSIGN_OR_RETURN(const auto marks,
                          Read(FirstKeyOf(ListArea::kBatches), count));
  std::vector<uint64_t> unmarked;
  for (uint64_t batch = 0; batch < count; ++batch) {
    if (marks[batch] == 0) unmarked.push_back(batch);
  }
  return unmarked;
}

absl::Status UseLists::Write(uint64_t first_key,
                             std::vector<float> values) const {
  const std::vector<uint64_t> keys = RowKeys(first_key + salt_, values.size());
  values.resize(keys.size() * kListRowFloats);
  for (size_t at = 0, count = 0; at < keys.size(); at += count) {
    count = std::min(kListRowsPerCall, keys.size() - at);
    PushPart part(
        table_, std::span(keys).subspan(at, count),
        std::span(values).subspan(at * kListRowFloats, count * kListRowFloats));
    PARAMO_RETURN_IF_ERROR(
        FromClient(cluster_->Push({&part.AsInitial(), 1}).status()));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<float>> UseLists::Read(uint64_t first_key,
                                                  size_t floats) const {
  const std::vector<uint64_t> keys = RowKeys(first_key + salt_, floats);
  std::vector<float> values(keys.size() * kListRowFloats);
  for (size_t at = 0, count = 0; at < keys.size(); at += count) {
    count = std::min(kListRowsPerCall, keys.size() - at);
    PARAMO_RETURN_IF_ERROR(FromClient(
        table_.Pull(std::span(keys).subspan(at, count),
                    {&values[at * kListRowFloats], count * kListRowFloats})));
  }
  values.resize(floats);
  return values;
}

absl::Status UseLists::Damaged() const {
  return absl::DataLossError(absl::StrCat(
      "table ", table_.name(), " has lost rows; stop the workers, run `paramo ",
      "table drop ", table_.name(), "`, and start the workers again"));
}

}  // namespace paramo
