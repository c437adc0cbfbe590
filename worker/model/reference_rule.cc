// Every fma below is one rounding, where the papers write a product and a sum.
#include "worker/model/reference_rule.h"

#include <cmath>

#include "common/base/check.h"
#include "common/rules/rule_table.h"

namespace paramo {

struct ReferenceRule::RowStep {
  const Settings& settings;
  double factor;   // on lr
  uint32_t count;  // of the row's steps, with this one
  size_t dim;      // of the table
  absl::Span<const float> g;
  absl::Span<float> w;
  float* first;
  float* second;

  double scaled_lr() const { return settings.lr * factor; }
  float lr() const { return static_cast<float>(scaled_lr()); }
  float Accumulated(size_t i) const {
    return first[i] == 0 ? settings.initial_accumulator_value : first[i];
  }
};

void ReferenceRule::Sgd(const RowStep& s) {
  const float lr = s.lr();
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.w[i] = std::fma(-lr, s.g[i], s.w[i]);
  }
}

// Sutskever et al. 2013, lr outside the velocity.
void ReferenceRule::Momentum(const RowStep& s) {
  const float lr = s.lr(), keep = s.settings.momentum;
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], s.g[i]);
    s.w[i] = std::fma(-lr, s.first[i], s.w[i]);
  }
}

// Bengio et al. 2013: the step that momentum would make after the next one.
void ReferenceRule::Nesterov(const RowStep& s) {
  const float lr = s.lr(), keep = s.settings.momentum;
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], s.g[i]);
    s.w[i] = std::fma(-lr, std::fma(keep, s.first[i], s.g[i]), s.w[i]);
  }
}

// Duchi, Hazan, Singer 2011.
void ReferenceRule::Adagrad(const RowStep& s) {
  const float lr = s.lr(), eps = s.settings.eps;
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(s.g[i], s.g[i], s.Accumulated(i));
    const float ratio = s.g[i] / (std::sqrt(s.first[i]) + eps);
    s.w[i] = std::fma(-lr, ratio, s.w[i]);
  }
}

// Mudigere et al. 2021: one accumulator for the whole row.
void ReferenceRule::RowwiseAdagrad(const RowStep& s) {
  const double mean = SumOfSquares(s.g) / static_cast<double>(s.dim);
  s.first[0] = s.Accumulated(0) + static_cast<float>(mean);
  const float inverse = 1 / (std::sqrt(s.first[0]) + s.settings.eps);
  const float lr = s.lr();
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.w[i] = std::fma(-lr, s.g[i] * inverse, s.w[i]);
  }
}

// Tieleman, Hinton 2012.
void ReferenceRule::Rmsprop(const RowStep& s) {
  const float lr = s.lr(), eps = s.settings.eps, keep = s.settings.rho;
  const auto add = static_cast<float>(1 - s.settings.rho);
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], add * s.g[i] * s.g[i]);
    const float ratio = s.g[i] / (std::sqrt(s.first[i]) + eps);
    s.w[i] = std::fma(-lr, ratio, s.w[i]);
  }
}

// Kingma, Ba 2015, Alg. 1; with decay Loshchilov, Hutter 2019, Alg. 2.
void ReferenceRule::Adam(const RowStep& s) {
  const double beta1 = s.settings.beta1, beta2 = s.settings.beta2;
  const auto rate =
      static_cast<float>(s.scaled_lr() / (1 - std::pow(beta1, s.count)));
  const auto scale = static_cast<float>(1 / (1 - std::pow(beta2, s.count)));
  const auto keep1 = static_cast<float>(beta1);
  const auto keep2 = static_cast<float>(beta2);
  const auto add1 = static_cast<float>(1 - beta1);
  const auto add2 = static_cast<float>(1 - beta2);
  const float eps = s.settings.eps;
  const auto left =
      static_cast<float>(1 - s.scaled_lr() * s.settings.weight_decay);
  for (size_t i = 0; i < s.w.size(); ++i) {
    const float g = s.g[i];
    s.first[i] = std::fma(keep1, s.first[i], add1 * g);
    s.second[i] = std::fma(keep2, s.second[i], add2 * g * g);
    const float root = std::sqrt(s.second[i] * scale) + eps;
    s.w[i] = std::fma(-rate, s.first[i] / root, left * s.w[i]);
  }
}

// As FBGEMM's PARTIAL_ROWWISE_ADAM: AdamW with one mean square for the row.
void ReferenceRule::PartialRowwiseAdam(const RowStep& s) {
  const double beta1 = s.settings.beta1, beta2 = s.settings.beta2;
  const double mean = SumOfSquares(s.g) / static_cast<double>(s.dim);
  const float added = static_cast<float>(1 - beta2) * static_cast<float>(mean);
  s.second[0] = std::fmaf(s.settings.beta2, s.second[0], added);
  const auto scale = static_cast<float>(1 / (1 - std::pow(beta2, s.count)));
  const float inverse = 1 / (std::sqrt(s.second[0] * scale) + s.settings.eps);
  const auto rate =
      static_cast<float>(s.scaled_lr() / (1 - std::pow(beta1, s.count)));
  const auto left =
      static_cast<float>(1 - s.scaled_lr() * s.settings.weight_decay);
  const float keep = s.settings.beta1, add = static_cast<float>(1 - beta1);
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], add * s.g[i]);
    s.w[i] = std::fma(-rate, s.first[i] * inverse, left * s.w[i]);
  }
}

// McMahan et al. 2013, Alg. 1: first is z, second is n. The factor scales the
// gradient in z (docs/reference/rules.md).
void ReferenceRule::Ftrl(const RowStep& s) {
  const auto inverse = static_cast<float>(1 / s.settings.lr);
  const auto factor = static_cast<float>(s.factor);
  const float beta = s.settings.beta, l1 = s.settings.l1, l2 = s.settings.l2;
  for (size_t i = 0; i < s.w.size(); ++i) {
    const float n = std::fma(s.g[i], s.g[i], s.second[i]);
    const float sigma = (std::sqrt(n) - std::sqrt(s.second[i])) * inverse;
    s.second[i] = n;
    const float z =
        std::fma(-sigma, s.w[i], std::fma(factor, s.g[i], s.first[i]));
    s.first[i] = z;
    const float slope = std::fma(beta + std::sqrt(n), inverse, l2);
    s.w[i] = std::fabs(z) <= l1 ? 0 : -(z - std::copysign(l1, z)) / slope;
  }
}

ReferenceRule::Step ReferenceRule::StepOf(const std::string& rule) {
  PARAMO_CHECK(FindRule(rule) != nullptr);
  static const auto* const kSteps = new std::map<std::string, Step>{
      {"adagrad", &Adagrad},
      {"adam", &Adam},
      {"adamw", &Adam},
      {"ftrl", &Ftrl},
      {"momentum", &Momentum},
      {"nesterov", &Nesterov},
      {"partial_rowwise_adam", &PartialRowwiseAdam},
      {"rmsprop", &Rmsprop},
      {"rowwise_adagrad", &RowwiseAdagrad},
      {"sgd", &Sgd}};
  return kSteps->at(rule);
}

ReferenceRule::ReferenceRule(const std::string& rule,
                             const Parameters& parameters, size_t rows,
                             size_t dim)
    : step_(StepOf(rule)), dim_(dim) {
  Parameters all = parameters;
  for (const auto& parameter : FindRule(rule)->params) {
    all.try_emplace(parameter.name, parameter.default_value);
  }
  settings_ = {.lr = all["lr"],
               .momentum = all["momentum"],
               .rho = all["rho"],
               .beta = all["beta"],
               .beta1 = all["beta1"],
               .beta2 = all["beta2"],
               .l1 = all["l1"],
               .l2 = all["l2"],
               .weight_decay = all["weight_decay"],
               .eps = static_cast<float>(all["eps"]),
               .initial_accumulator_value =
                   static_cast<float>(all["initial_accumulator_value"])};
  if (rule != "adamw" && step_ != &PartialRowwiseAdam && step_ != &Ftrl) {
    coupled_decay_ = static_cast<float>(settings_.weight_decay);
    settings_.weight_decay = 0;  // Adam would take it for adamw's
  }
  Grow(rows);
}

void ReferenceRule::Grow(size_t rows) {
  steps_.resize(rows);
  if (step_ != &Sgd) first_.resize(rows * dim_);
  if (slot_floats() > dim_) second_.resize(rows * dim_);
}

void ReferenceRule::Apply(size_t row, absl::Span<const float> gradient,
                          absl::Span<float> values, double factor) {
  PARAMO_CHECK(row < steps_.size() && gradient.size() <= dim_ &&
               gradient.size() == values.size());
  auto memory = [&](std::vector<float>& of) {
    return of.empty() ? nullptr : &of[row * dim_];
  };
  std::vector<float> decayed;
  if (coupled_decay_ != 0) {
    for (size_t i = 0; i < values.size(); ++i) {
      decayed.push_back(std::fma(coupled_decay_, values[i], gradient[i]));
    }
    gradient = decayed;
  }
  step_({settings_, factor, ++steps_[row], dim_, gradient, values,
         memory(first_), memory(second_)});
}

size_t ReferenceRule::slot_floats() const {
  if (step_ == &Sgd) return 0;
  if (step_ == &RowwiseAdagrad) return 1;
  if (step_ == &PartialRowwiseAdam) return dim_ + 1;
  return step_ == &Adam || step_ == &Ftrl ? 2 * dim_ : dim_;
}

void ReferenceRule::SetState(size_t row, absl::Span<const float> slots,
                             uint64_t step) {
  for (size_t i = 0; i < slots.size(); ++i) {
    (i < dim_ ? first_ : second_)[row * dim_ + i % dim_] = slots[i];
  }
  steps_[row] = static_cast<uint32_t>(step);
}

uint64_t ReferenceRule::AppendState(size_t row,
                                    std::vector<float>& slots) const {
  const size_t count = slot_floats();
  for (size_t i = 0; i < count; ++i) {
    slots.push_back(i < dim_ ? first_[row * dim_ + i]
                             : second_[row * dim_ + i - dim_]);
  }
  return step_ == &Adam || step_ == &PartialRowwiseAdam ? steps_[row] : 0;
}

// FTRL computes its weights from z, so zeros would erase them.
std::vector<float> ReferenceRule::InitialSlots(
    absl::Span<const float> values) const {
  std::vector<float> slots(values.size() / dim_ * slot_floats());
  if (step_ != &Ftrl) return slots;
  const double l1 = settings_.l1;
  const double slope =
      settings_.beta / settings_.lr + settings_.l2;
  for (size_t i = 0; i < values.size(); ++i) {
    if (values[i] == 0) continue;
    slots[i / dim_ * dim_ + i] =
        -values[i] * slope - std::copysign(l1, values[i]);
  }
  return slots;
}

double SumOfSquares(absl::Span<const float> values) {
  double part[8] = {};
  for (size_t i = 0; i < values.size(); ++i) {
    part[i % 8] += static_cast<double>(values[i]) * values[i];
  }
  return ((part[0] + part[1]) + (part[2] + part[3])) +
         ((part[4] + part[5]) + (part[6] + part[7]));
}

}  // namespace paramo
