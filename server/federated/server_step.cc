#include "server/federated/server_step.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <utility>

#include "common/base/status.h"
#include "common/update/finite.h"
#include "common/update/row_header.h"
#include "common/update/rule.h"

namespace paramo::federated {
namespace {

// Runs a table's rule on the state, one row at a time. Returns whether all rows
// stayed finite.
bool ApplyRule(const Rule& rule, uint32_t steps, std::span<const double> update,
               std::span<float> state) {
  constexpr size_t kDim = 4096;
  struct {
    RowHeader header;
    float values[3 * kDim];
  } row = {};
  float gradient[kDim];
  auto* const rows = reinterpret_cast<std::byte*>(&row);
  const float* const gradients = gradient;
  const size_t size = update.size();
  const size_t arrays = 1 + rule.info().slots.size();
  for (size_t begin = 0; begin < size; begin += kDim) {
    const auto dim = static_cast<uint32_t>(std::min(kDim, size - begin));
    for (size_t i = 0; i < dim; ++i) gradient[i] = -update[begin + i];
    row.header.step = steps;
    for (size_t a = 0; a < arrays; ++a) {
      std::copy_n(&state[a * size + begin], dim, &row.values[a * dim]);
    }
    if (rule.Apply({dim, &rows, &gradients, /*n=*/1}) != 0) return false;
    for (size_t a = 0; a < arrays; ++a) {
      std::copy_n(&row.values[a * dim], dim, &state[a * size + begin]);
    }
  }
  return true;
}

// FedYogi and FedAdam as in the paper's Algorithm 2, without bias correction.
// FedAdam's v starts at the paper's eps^2, and FedYogi's at 0.
void ApplyUncorrected(const Settings& settings, uint64_t steps,
                      std::span<const double> update, std::span<float> state) {
  const std::map<std::string, double>& params = settings.rule_params;
  const bool yogi = settings.rule == "yogi";
  const double lr = params.at("lr");
  const double beta1 = params.at("beta1");
  const double beta2 = params.at("beta2");
  const double eps = params.at("eps");
  const size_t size = update.size();
  for (size_t i = 0; i < size; ++i) {
    float& m = state[size + i];
    float& v = state[2 * size + i];
    const double square = update[i] * update[i];
    m = beta1 * m + (1 - beta1) * update[i];
    if (yogi) {
      v -= (1 - beta2) * square * ((v > square) - (v < square));
    } else {
      v = beta2 * (steps == 0 ? eps * eps : v) + (1 - beta2) * square;
    }
    state[i] += lr * m / (std::sqrt(v) + eps);
  }
}

// Leaves in `update` only what the rule should apply. No rule moves a value
// whose updates have all been zero.
void ApplyStatistics(const Settings& settings, const ModelParts& parts,
                     std::vector<double>& update, std::vector<float>& state) {
  ForEachIn(parts.constants, update, [](double& value) { value = 0; });
  for (const auto& [begin, end] : parts.statistics) {
    for (size_t i = begin; i < end; ++i)
      state[i] += std::exchange(update[i], 0);
  }
  // A variance below the noise is not a measurement, and dividing by its root
  // would blow up the model's outputs.
  const std::optional<PrivacySettings>& privacy = settings.privacy;
  const float lowest =
      privacy ? privacy->noise * privacy->clip / settings.per_round : 0;
  ForEachIn(parts.variances, state,
            [&](float& value) { value = std::max(value, lowest); });
}

bool KeepsResult(const Settings& settings) {
  return settings.reducer.name == "centred_clipping";
}

}  // namespace

size_t StateArrays(const Settings& settings) {
  const std::string& rule = settings.rule;
  const size_t slots = rule == "sgd" ? 0 : rule == "momentum" ? 1 : 2;
  return 1 + slots + (KeepsResult(settings) ? 1 : 0);
}

absl::StatusOr<std::vector<float>> ServerStep(const Settings& settings,
                                              const ModelParts& parts,
                                              uint64_t steps,
                                              std::vector<double> update,
                                              std::vector<float> state) {
  ApplyStatistics(settings, parts, update, state);
  bool finite = true;
  if (settings.rule == "yogi" || settings.rule == "uncorrected_adam") {
    ApplyUncorrected(settings, steps, update, state);
  } else {
    PARAMO_ASSIGN_OR_RETURN(const auto rule,
                            MakeRule(settings.rule, settings.rule_params));
    finite = ApplyRule(*rule, steps, update, state);
  }
  if (KeepsResult(settings)) {
    std::copy_backward(update.begin(), update.end(), state.end());
  }
  if (finite && AllFinite(state.data(), state.size())) return state;
  return absl::AbortedError("the updates would overflow the model");
}

}  // namespace paramo::federated
