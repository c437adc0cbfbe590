// Only this file may include hnswlib, whose headers define functions that are
// not inline.
#include "common/ranking/graph_index.h"

#include <cmath>
#include <exception>

#include "absl/base/config.h"
#include "absl/strings/str_cat.h"
#include "common/base/simd.h"

// To compute a prefetch address, hnswlib reads one entry past a list of links.
#ifdef ABSL_HAVE_ADDRESS_SANITIZER
#define NO_MANUAL_VECTORIZATION
#endif
#include <hnswlib/hnswlib.h>

namespace paramo {
namespace {

constexpr size_t kGraphLinks = 16;    // M; the lowest layer has twice as many
constexpr size_t kBuildEffort = 128;  // ef_construction

// Links (132), the key (8), a mutex (40), a hash map entry (48), and 28 for the
// upper layers and the searches' marks.
constexpr size_t kNodeBytes = 256;
constexpr size_t kGraphFixedBytes = size_t{65536} * 40;  // more mutexes

// The distance is minus the dot product. The library's own is 1 minus it, which
// rounds away the differences between short vectors.
class DotSpace : public hnswlib::SpaceInterface<float> {
 public:
  explicit DotSpace(size_t dim) : dim_(dim) {}

  size_t get_data_size() override { return dim_ * sizeof(float); }
  hnswlib::DISTFUNC<float> get_dist_func() override { return &Distance; }
  void* get_dist_func_param() override { return &dim_; }

 private:
  static float Distance(const void* left, const void* right,
                        const void* parameter) {
    const auto* a = static_cast<const float*>(left);
    const auto* b = static_cast<const float*>(right);
    const size_t dim = *static_cast<const size_t*>(parameter);
    const hn::CappedTag<float, 8> d;
    auto sums = hn::Zero(d);
    size_t i = 0;
    for (; i + hn::Lanes(d) <= dim; i += hn::Lanes(d)) {
      sums = hn::MulAdd(hn::LoadU(d, a + i), hn::LoadU(d, b + i), sums);
    }
    float sum = hn::GetLane(hn::SumOfLanes(d, sums));
    for (; i < dim; ++i) sum += a[i] * b[i];
    return std::isnan(sum) ? 0 : -sum;  // lanes may overflow to both infinities
  }

  size_t dim_;
};

}  // namespace

struct GraphIndex::Graph {
  Graph(size_t dim, size_t rows_max)
      : space(dim), nodes(&space, rows_max, kGraphLinks, kBuildEffort) {}

  DotSpace space;
  hnswlib::HierarchicalNSW<float> nodes;
};

GraphIndex::GraphIndex(uint32_t dim, Similarity similarity, size_t rows_max)
    : dim_(dim), similarity_(similarity), rows_max_(rows_max) {}

GraphIndex::~GraphIndex() = default;

size_t GraphIndex::EstimateBytes(size_t rows, uint32_t dim) {
  return kGraphFixedBytes + rows * (kNodeBytes + dim * sizeof(float));
}

absl::Status GraphIndex::Add(absl::Span<const Key> keys,
                             absl::Span<const float> values) {
  std::vector<float> row;
  try {
    for (size_t i = 0; i < keys.size(); ++i, ++size_) {
      if (graph_ == nullptr) graph_ = std::make_unique<Graph>(dim_, rows_max_);
      row.assign(values.begin() + i * dim_, values.begin() + (i + 1) * dim_);
      if (similarity_ == Similarity::kCosine) NormaliseRow(absl::MakeSpan(row));
      graph_->nodes.addPoint(row.data(), keys[i]);
    }
  } catch (const std::exception& error) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "building an index of ", rows_max_, " rows: ", error.what()));
  }
  return absl::OkStatus();
}

std::vector<Key> GraphIndex::Propose(absl::Span<const float> query,
                                     size_t count) const {
  if (graph_ == nullptr) return {};
  auto worst_first = graph_->nodes.searchKnn(query.data(), count);
  std::vector<Key> keys(worst_first.size());
  for (; !worst_first.empty(); worst_first.pop()) {
    keys[worst_first.size() - 1] = worst_first.top().second;
  }
  return keys;
}

}  // namespace paramo
