#include "worker/model/link.h"

#include <algorithm>

#include "absl/container/flat_hash_map.h"
#include "common/base/check.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/model/sparse_math.h"
#include "worker/model/sparse_model.h"

namespace paramo {
namespace {

constexpr float kInitialWidth = 0.05f;

// A source that needs nearly everything has hardly a non-target to be drawn;
// so many draws find one unless it needs most of the graph.
constexpr int kDrawsMax = 16;

float Dot(const float* a, const float* b, size_t dim) {
  float sum = 0;
  for (size_t i = 0; i < dim; ++i) sum += a[i] * b[i];
  return sum;
}

// out += scale * in
void AddScaled(float scale, const float* in, size_t dim, float* out) {
  for (size_t i = 0; i < dim; ++i) out[i] += scale * in[i];
}

bool Contains(const std::vector<Edge>& edges, Edge edge) {
  return std::binary_search(edges.begin(), edges.end(), edge);
}

class LinkPrediction final : public LinkModel {
 public:
  using LinkModel::LinkModel;

  double Gradients(const Batch& batch, const SparseStep& step, ConstRows rows,
                   MutableRows gradients) override {
    PARAMO_CHECK(rows[kSource].size() ==
                 step.parts[kSource].rows.size() * dim_);
    PARAMO_CHECK(rows[kTarget].size() ==
                 step.parts[kTarget].rows.size() * dim_);
    for (const auto& gradient : gradients) {
      std::fill(gradient.begin(), gradient.end(), 0.0f);
    }
    const float share = 1.0f / static_cast<float>(batch.size);
    double loss = 0;
    const uint32_t* term = step.terms.data();
    for (size_t e = 0; e < batch.size; ++e) {
      const size_t source_at = *term++ * dim_;
      for (size_t n = 0; n <= negatives_; ++n) {
        const size_t target_at = *term++ * dim_;
        const float* source = &rows[kSource][source_at];
        const float* target = &rows[kTarget][target_at];
        const LossTerm at =
            Logistic(Dot(source, target, dim_), /*label=*/n == 0);
        loss += at.loss;
        const float slope = at.slope * share;
        AddScaled(slope, target, dim_, &gradients[kSource][source_at]);
        AddScaled(slope, source, dim_, &gradients[kTarget][target_at]);
      }
    }
    return loss / static_cast<double>(batch.size);
  }
};

}  // namespace

LinkModel::LinkModel(const PackageGraph& graph, size_t dim, size_t negatives,
                     uint64_t seed)
    : dim_(dim),
      negatives_(negatives),
      graph_(graph),
      seed_(seed),
      tables_{{"source", dim, kInitialWidth, graph.keys},
              {"target", dim, kInitialWidth, graph.keys}} {}

absl::StatusOr<Evaluation> LinkModel::Evaluate(const TrainedRows& trained) {
  std::vector<float> rows[2];
  PARAMO_ASSIGN_OR_RETURN(rows[kSource], trained.fetch(kSource, graph_.keys));
  PARAMO_ASSIGN_OR_RETURN(rows[kTarget], trained.fetch(kTarget, graph_.keys));
  auto score = [&](uint32_t source, uint32_t target) {
    return Dot(&rows[kSource][source * dim_], &rows[kTarget][target * dim_],
               dim_);
  };
  BitGen random(Mix64(~seed_));
  std::vector<std::pair<float, bool>> scored;
  for (const Edge& edge : graph_.held_out) {
    scored.emplace_back(score(edge.source, edge.target), true);
    const uint32_t other =
        DrawNonTarget(random, edge.source, /*held_out_too=*/true);
    scored.emplace_back(score(edge.source, other), false);
  }
  return Evaluation{Auc(scored)};
}

void LinkModel::Prepare(const Batch& batch, SparseStep& step) const {
  step.parts.resize(2);
  step.terms.clear();
  for (SparseStep::Part& part : step.parts) {
    part.rows.clear();
    part.keys.clear();
  }
  absl::flat_hash_map<uint32_t, uint32_t> places[2];
  places[kSource].reserve(batch.size);
  places[kTarget].reserve(batch.size * (1 + negatives_));
  const auto add_term = [&](size_t table, uint32_t row) {
    SparseStep::Part& part = step.parts[table];
    const auto [place, added] =
        places[table].try_emplace(row, part.rows.size());
    if (added) {
      part.rows.push_back(row);
      part.keys.push_back(graph_.keys[row]);
    }
    step.terms.push_back(place->second);
  };
  BitGen random(Mix64(Mix64(seed_) ^ batch.number));
  for (uint32_t e : batch.indices) {
    const Edge edge = graph_.train[e];
    add_term(kSource, edge.source);
    add_term(kTarget, edge.target);
    for (size_t n = 0; n < negatives_; ++n) {
      add_term(kTarget,
               DrawNonTarget(random, edge.source, /*held_out_too=*/false));
    }
  }
}

void LinkModel::Reorder(FindPlaces find_places, SparseStep& step) const {
  absl::Span<const uint32_t> places[2];
  for (const size_t t : {kSource, kTarget}) {
    places[t] = find_places(t);
    MoveToPlaces(places[t], step.parts[t].keys);
    MoveToPlaces(places[t], step.parts[t].rows);
  }
  for (size_t i = 0; i < step.terms.size();) {
    for (size_t n = 0; n < 2 + negatives_; ++n, ++i) {
      step.terms[i] = places[n == 0 ? kSource : kTarget][step.terms[i]];
    }
  }
}

// Training must not know the held-out edges: it may draw them.
uint32_t LinkModel::DrawNonTarget(BitGen& random, uint32_t source,
                                  bool held_out_too) const {
  uint32_t target = 0;
  for (int draw = 0; draw < kDrawsMax; ++draw) {
    target = static_cast<uint32_t>(random.Below(graph_.keys.size()));
    if (target == source || Contains(graph_.train, {source, target})) continue;
    if (held_out_too && Contains(graph_.held_out, {source, target})) continue;
    break;
  }
  return target;
}

std::unique_ptr<SparseModel> MakeLinkPrediction(const PackageGraph& graph,
                                                size_t dim, size_t negatives,
                                                uint64_t seed) {
  return std::make_unique<LinkPrediction>(graph, dim, negatives, seed);
}

}  // namespace paramo
