#include "common/ranking/list_index.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <functional>
#include <numeric>
#include <queue>
#include <span>
#include <utility>

#include "common/base/random.h"
#include "common/base/status.h"
#include "common/ranking/tiles.h"

namespace paramo {
namespace {

// Larger elements are clamped, so that no squared length overflows.
constexpr float kElementMax = 1e15F;
constexpr float kTiny = 1e-30F;  // keeps a step or a variance above 0
// Bounds float32's error in a score, relative to the length of a list's mean.
constexpr float kRoundingShare = 1e-6F;
constexpr size_t kSampleRowsPerList = 32;

// Beyond 4 k and this many candidates, the codes cannot tell the rows apart.
constexpr size_t kSpareCandidates = 8192;

// In the unit of `work`.
constexpr double kWorkPerList = 3;
constexpr double kWorkPerCandidate = 40;

// 10^6 rows get 2,000 lists of 500. A search then spends about as long on the
// means as on the lists that it reads.
size_t CountLists(size_t rows) {
  return 1 + rows / std::max<size_t>(64, std::sqrt(rows) / 2);
}

std::vector<float> UnitVector(std::span<const float> values) {
  std::vector<float> unit(values.begin(), values.end());
  NormaliseRow(std::span(unit));
  return unit;
}

double SquaredLength(std::span<const float> values) {
  double sum = 0;
  for (const double value : values) sum += value * value;
  return sum;
}

// Returns the position of the highest of the first `count` values in each SIMD
// lane. `values` is padded to whole vectors.
std::vector<uint32_t> FindLeaders(std::span<const float> values, size_t count) {
  const tiles::Tag d;
  const auto end = hn::Set(d, static_cast<float>(count));
  auto highest = hn::Set(d, -INFINITY);
  auto leaders = end;
  for (size_t at = 0; at < count; at += tiles::kLanes) {
    const auto value = hn::LoadU(d, &values[at]);
    const auto positions = hn::Iota(d, 0) + hn::Set(d, static_cast<float>(at));
    leaders = hn::IfThenElse(hn::And(value > highest, positions < end),
                             positions, leaders);
    highest = hn::Max(highest, value);
  }
  std::array<float, tiles::kLanes> lanes;
  hn::StoreU(leaders, d, lanes.data());
  std::vector<uint32_t> result(lanes.begin(), lanes.end());
  std::erase(result, count);
  return result;
}

// The variances of one list's rows. They are scaled so that their sum is the
// root mean square of the rows' squared distances, and not the mean, because
// distant rows are the likeliest results.
class Scatter {
 public:
  explicit Scatter(size_t dim) : squares_(dim) {}

  void Add(std::span<const float> difference) {
    for (size_t i = 0; i < difference.size(); ++i) {
      squares_[i] += double{difference[i]} * difference[i];
    }
    const double square = SquaredLength(difference);
    fourth_powers_ += square * square;
    ++rows_;
  }

  void AppendVariances(std::span<const float> mean,
                       std::vector<float>& variances) const {
    const double sum = std::accumulate(squares_.begin(), squares_.end(), 0.0);
    const double scale = sum > 0 ? std::sqrt(fourth_powers_ / rows_) / sum : 0;
    const double least =
        kRoundingShare * kRoundingShare * SquaredLength(mean) + kTiny;
    for (const double square : squares_) {
      variances.push_back(static_cast<float>(square * scale + least));
    }
  }

 private:
  std::vector<double> squares_;
  double fourth_powers_ = 0;
  double rows_ = 0;
};

}  // namespace

// The rows that may be among the k best, given bounds of their scores.
class ListIndex::Candidates {
 public:
  Candidates(size_t k, float floor, absl::FunctionRef<bool(Key)> accept)
      : k_(k), floor_(floor), accept_(accept) {}

  // The k-th best score is at least this.
  float floor() const { return floor_; }
  bool overflowed() const { return overflowed_; }

  void Offer(Key key, float low, float high) {
    if (overflowed_ || !accept_(key)) return;
    rows_.push_back({key, high});
    if (low > floor_) {
      lows_.push(low);
      if (lows_.size() > k_) lows_.pop();
      if (lows_.size() == k_) floor_ = lows_.top();
    }
    const size_t limit = 4 * k_ + kSpareCandidates;
    if (rows_.size() < 2 * limit) return;
    Prune();
    overflowed_ = rows_.size() > limit;
  }

  std::vector<Key> ListKeys() {
    Prune();
    std::vector<Key> keys(rows_.size());
    std::ranges::transform(rows_, keys.begin(), &ScoredRow::key);
    return keys;
  }

 private:
  void Prune() {
    std::erase_if(rows_, [&](const auto& row) { return row.score < floor_; });
  }

  const size_t k_;
  float floor_;
  const absl::FunctionRef<bool(Key)> accept_;
  std::vector<ScoredRow> rows_;  // with upper bounds
  // The k highest lower bounds.
  std::priority_queue<float, std::vector<float>, std::greater<>> lows_;
  bool overflowed_ = false;
};

absl::StatusOr<std::unique_ptr<ListIndex>> ListIndex::Build(
    const SearchSource& rows, Similarity similarity) {
  std::unique_ptr<ListIndex> index(new ListIndex(rows.dim(), similarity));
  PARAMO_RETURN_IF_ERROR(index->Cluster(rows));
  PARAMO_ASSIGN_OR_RETURN(const Division division, index->Divide(rows));
  PARAMO_RETURN_IF_ERROR(index->Fill(rows, division));
  return index;
}

// A row takes its codes, its key, its step and, during Build, its list. The
// sample is freed before those are allocated, and is no larger. A list takes
// up to 7 vectors, and each group of the clustering up to a tile of padding.
size_t ListIndex::EstimateBytes(size_t rows, uint32_t dim) {
  const size_t lists = CountLists(rows);
  const auto groups = static_cast<size_t>(std::sqrt(lists)) + 3;
  return tiles::RoundUp(rows) * (dim + 16) +
         (7 * lists + (8 + tiles::kVectors) * groups) * (dim + 4) *
             sizeof(float);
}

std::optional<std::vector<Key>> ListIndex::Propose(
    const Probe& probe, absl::FunctionRef<bool(Key)> accept,
    double& work) const {
  const std::vector<float> query = UnitVector(probe.query);
  if (SquaredLength(query) == 0) return std::nullopt;
  Candidates candidates(probe.k, UnitScore(probe.query, probe.floor), accept);
  const size_t lists = clustering_.size();
  std::vector<float> scores(tiles::RoundUp(lists));
  std::vector<float> bounds(scores.size());
  ScoreLists(query, probe.reach, scores.data(), bounds.data());
  const auto read_in_order = [&](std::vector<uint32_t> chosen) {
    std::ranges::sort(chosen, std::greater<>(),
                      [&](uint32_t list) { return bounds[list]; });
    for (const uint32_t list : chosen) {
      if (bounds[list] < candidates.floor() || candidates.overflowed()) break;
      ReadList(list, query.data(), scores[list], candidates);
      work += static_cast<double>(starts_[list + 1] - starts_[list]);
    }
  };
  // A few good lists give a floor that rules out most others before the sort.
  const std::vector<uint32_t> leaders = FindLeaders(bounds, lists);
  read_in_order(leaders);
  const float floor = candidates.floor();
  std::vector<uint32_t> others;
  for (uint32_t list = 0; list < lists; ++list) {
    if (bounds[list] >= floor && !std::ranges::contains(leaders, list)) {
      others.push_back(list);
    }
  }
  read_in_order(std::move(others));
  std::vector<Key> keys = candidates.ListKeys();
  work += kWorkPerList * lists + kWorkPerCandidate * keys.size();
  if (candidates.overflowed()) return std::nullopt;
  return keys;
}

float ListIndex::ComputeReach(std::span<const float> query, float kth_score,
                              std::span<const float> row) const {
  std::vector<float> prepared(row.begin(), row.end());
  Prepare(std::span(prepared));
  const size_t list = clustering_.Assign(prepared.data());
  const std::vector<float> unit = UnitVector(query);
  double score = 0;
  double variance = 0;
  for (size_t i = 0; i < dim_; ++i) {
    const size_t at = tiles::Offset(list, i, dim_);
    score += double{unit[i]} * means_[at];
    variance += double{unit[i]} * unit[i] * variances_[at];
  }
  if (variance == 0) return 0;  // the query is zero
  return static_cast<float>((UnitScore(query, kth_score) - score) /
                            std::sqrt(variance));
}

// Selection sampling (Knuth's algorithm S) takes exactly `wanted` rows.
absl::Status ListIndex::Cluster(const SearchSource& rows) {
  const size_t lists = CountLists(rows.size());
  size_t wanted = std::min<size_t>(lists * kSampleRowsPerList, rows.size() / 4);
  size_t left = rows.size();
  std::vector<float> sample;
  sample.reserve(wanted * dim_);
  BitGen random(left);
  PARAMO_RETURN_IF_ERROR(rows.VisitAll([&](auto keys, auto values) {
    for (size_t i = 0; i < keys.size(); ++i) {
      if (random.Below(left--) >= wanted) continue;
      --wanted;
      const float* row = &values[i * dim_];
      sample.insert(sample.end(), row, row + dim_);
      Prepare(std::span(sample).last(dim_));
    }
  }));
  if (sample.empty()) sample.resize(dim_);
  clustering_ = Clustering(sample, dim_, lists);
  return absl::OkStatus();
}

absl::StatusOr<ListIndex::Division> ListIndex::Divide(
    const SearchSource& rows) {
  Division division;
  division.lists.reserve(rows.size());
  starts_.resize(clustering_.size() + 1);
  std::vector<double> sums(clustering_.size() * dim_);
  PARAMO_RETURN_IF_ERROR(ForEachRow(rows, [&](Key, std::span<float> row) {
    const size_t list = clustering_.Assign(row.data());
    division.lists.push_back(list);
    ++starts_[list + 1];
    for (size_t i = 0; i < row.size(); ++i) sums[list * dim_ + i] += row[i];
  }));
  division.means.resize(sums.size());
  for (size_t i = 0; i < sums.size(); ++i) {
    const size_t size = std::max<size_t>(1, starts_[i / dim_ + 1]);
    division.means[i] = static_cast<float>(sums[i] / static_cast<double>(size));
  }
  means_ = tiles::Pack(division.means, dim_);
  std::partial_sum(starts_.begin(), starts_.end(), starts_.begin());
  return division;
}

absl::Status ListIndex::Fill(const SearchSource& rows,
                             const Division& division) {
  keys_.resize(division.lists.size());
  steps_.resize(tiles::RoundUp(keys_.size()));
  codes_.resize(steps_.size() * dim_);
  std::vector<size_t> ends = starts_;
  std::vector<Scatter> scatters(clustering_.size(), Scatter(dim_));
  size_t visited = 0;
  PARAMO_RETURN_IF_ERROR(ForEachRow(rows, [&](Key key, std::span<float> row) {
    const size_t list = division.lists[visited++];
    const float* const mean = &division.means[list * dim_];
    for (size_t i = 0; i < row.size(); ++i) row[i] -= mean[i];
    scatters[list].Add(row);
    keys_[ends[list]] = key;
    Encode(ends[list]++, row);
  }));
  std::vector<float> variances;
  variances.reserve(means_.size());
  for (size_t list = 0; list < scatters.size(); ++list) {
    scatters[list].AppendVariances({&division.means[list * dim_], dim_},
                                   variances);
  }
  variances_ = tiles::Pack(variances, dim_);
  return absl::OkStatus();
}

void ListIndex::Encode(size_t position, std::span<const float> difference) {
  float largest = kTiny;
  for (const float x : difference) largest = std::max(largest, std::abs(x));
  steps_[position] = largest / 127;
  const float scale = 127 / largest;
  int8_t* codes = &codes_[tiles::Offset(position, 0, dim_)];
  for (size_t i = 0; i < difference.size(); ++i) {
    codes[i * tiles::kVectors] =
        static_cast<int8_t>(std::nearbyint(difference[i] * scale));
  }
}

absl::Status ListIndex::ForEachRow(const SearchSource& rows,
                                   OnRow visit) const {
  std::vector<float> row(dim_);
  return rows.VisitAll([&](auto keys, auto values) {
    for (size_t i = 0; i < keys.size(); ++i) {
      std::copy_n(&values[i * dim_], dim_, row.begin());
      Prepare(std::span(row));
      visit(keys[i], std::span(row));
    }
  });
}

void ListIndex::Prepare(std::span<float> row) const {
  if (similarity_ == Similarity::kCosine) NormaliseRow(row);
  // In this order of arguments, a NaN becomes a number too.
  for (float& x : row) x = std::max(-kElementMax, std::min(kElementMax, x));
}

float ListIndex::UnitScore(std::span<const float> query, float score) const {
  if (similarity_ == Similarity::kCosine) return score;
  return static_cast<float>(score / std::sqrt(SquaredLength(query)));
}

void ListIndex::ScoreLists(std::span<const float> query, float reach,
                           float* scores, float* bounds) const {
  const tiles::Tag d;
  std::vector<float> squares(query.begin(), query.end());
  for (float& x : squares) x *= x;
  for (size_t at = 0; at < clustering_.size();) {
    const auto means = tiles::Dot(query.data(), &means_[at * dim_], dim_);
    const auto variances =
        tiles::Dot(squares.data(), &variances_[at * dim_], dim_);
    for (size_t j = 0; j < means.size(); ++j, at += tiles::kLanes) {
      const auto spread = hn::Sqrt(variances[j]);
      hn::StoreU(means[j], d, scores + at);
      hn::StoreU(hn::MulAdd(hn::Set(d, reach), spread, means[j]), d,
                 bounds + at);
    }
  }
}

// Rounding to codes changes a score with a standard deviation of step /
// sqrt(12), so a margin of one step is 3.5 standard deviations.
void ListIndex::ReadList(size_t list, const float* query, float mean_score,
                         Candidates& candidates) const {
  const tiles::Tag d;
  const size_t begin = starts_[list];
  const size_t end = starts_[list + 1];
  const float rounding = kRoundingShare * std::abs(mean_score);
  const auto base = hn::Set(d, mean_score + rounding);
  std::array<float, tiles::kLanes> highs;
  for (size_t at = begin - begin % tiles::kVectors; at < end;) {
    for (const auto sum : tiles::Dot(query, &codes_[at * dim_], dim_)) {
      const auto steps = hn::LoadU(d, &steps_[at]);
      const auto high = hn::MulAdd(sum, steps, base + steps);
      const size_t first = std::exchange(at, at + tiles::kLanes);
      if (hn::AllTrue(d, high < hn::Set(d, candidates.floor()))) continue;
      hn::StoreU(high, d, highs.data());
      for (size_t i = std::max(first, begin); i < std::min(at, end); ++i) {
        const float score = highs[i - first];
        if (score < candidates.floor()) continue;
        candidates.Offer(keys_[i], score - 2 * (steps_[i] + rounding), score);
      }
    }
  }
}

}  // namespace paramo
