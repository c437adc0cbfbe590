// Every fma below is one rounding, where the papers write a product and a sum.
#include "worker/model/reference_rule.h"

#include <cmath>

#include "common/base/check.h"
#include "worker/model/rule_schema.h"

namespace paramo {

struct ReferenceRule::RowStep {
  const Parameters& parameters;
  double factor;   // on lr
  uint32_t count;  // of the row's steps, with this one
  size_t dim;      // of the table
  absl::Span<const float> g;
  absl::Span<float> w;
  float* first;
  float* second;

  double At(const char* name) const { return parameters.at(name); }
  float Float(const char* name) const { return static_cast<float>(At(name)); }
  double scaled_lr() const { return At("lr") * factor; }
  float lr() const { return static_cast<float>(scaled_lr()); }
  float Accumulated(size_t i) const {
    return first[i] == 0 ? Float("initial_accumulator_value") : first[i];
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
  const float lr = s.lr(), keep = s.Float("momentum");
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], s.g[i]);
    s.w[i] = std::fma(-lr, s.first[i], s.w[i]);
  }
}

// Bengio et al. 2013: the step that momentum would make after the next one.
void ReferenceRule::Nesterov(const RowStep& s) {
  const float lr = s.lr(), keep = s.Float("momentum");
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], s.g[i]);
    s.w[i] = std::fma(-lr, std::fma(keep, s.first[i], s.g[i]), s.w[i]);
  }
}

// Duchi, Hazan, Singer 2011.
void ReferenceRule::Adagrad(const RowStep& s) {
  const float lr = s.lr(), eps = s.Float("eps");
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
  const float inverse = 1 / (std::sqrt(s.first[0]) + s.Float("eps"));
  const float lr = s.lr();
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.w[i] = std::fma(-lr, s.g[i] * inverse, s.w[i]);
  }
}

// Tieleman, Hinton 2012.
void ReferenceRule::Rmsprop(const RowStep& s) {
  const float lr = s.lr(), eps = s.Float("eps"), keep = s.Float("rho");
  const auto add = static_cast<float>(1 - s.At("rho"));
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], add * s.g[i] * s.g[i]);
    const float ratio = s.g[i] / (std::sqrt(s.first[i]) + eps);
    s.w[i] = std::fma(-lr, ratio, s.w[i]);
  }
}

// Kingma, Ba 2015, Alg. 1; with decay Loshchilov, Hutter 2019, Alg. 2.
void ReferenceRule::Adam(const RowStep& s) {
  const double beta1 = s.At("beta1"), beta2 = s.At("beta2");
  const auto rate =
      static_cast<float>(s.scaled_lr() / (1 - std::pow(beta1, s.count)));
  const auto scale = static_cast<float>(1 / (1 - std::pow(beta2, s.count)));
  const auto keep1 = static_cast<float>(beta1);
  const auto keep2 = static_cast<float>(beta2);
  const auto add1 = static_cast<float>(1 - beta1);
  const auto add2 = static_cast<float>(1 - beta2);
  const float eps = s.Float("eps");
  const auto decay = s.parameters.find("weight_decay");
  const bool decays = decay != s.parameters.end();
  const auto left =
      decays ? static_cast<float>(1 - s.scaled_lr() * decay->second) : 1.0f;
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
  const double beta1 = s.At("beta1"), beta2 = s.At("beta2");
  const double mean = SumOfSquares(s.g) / static_cast<double>(s.dim);
  const float added = static_cast<float>(1 - beta2) * static_cast<float>(mean);
  s.second[0] = std::fma(s.Float("beta2"), s.second[0], added);
  const auto scale = static_cast<float>(1 / (1 - std::pow(beta2, s.count)));
  const float inverse = 1 / (std::sqrt(s.second[0] * scale) + s.Float("eps"));
  const auto rate =
      static_cast<float>(s.scaled_lr() / (1 - std::pow(beta1, s.count)));
  const auto left =
      static_cast<float>(1 - s.scaled_lr() * s.At("weight_decay"));
  const float keep = s.Float("beta1"), add = static_cast<float>(1 - beta1);
  for (size_t i = 0; i < s.w.size(); ++i) {
    s.first[i] = std::fma(keep, s.first[i], add * s.g[i]);
    s.w[i] = std::fma(-rate, s.first[i] * inverse, left * s.w[i]);
  }
}

// McMahan et al. 2013, Alg. 1: first is z, second is n. The factor scales the
// gradient in z (docs/reference/rules.md).
void ReferenceRule::Ftrl(const RowStep& s) {
  const auto inverse = static_cast<float>(1 / s.At("lr"));
  const auto factor = static_cast<float>(s.factor);
  const float beta = s.Float("beta"), l1 = s.Float("l1"), l2 = s.Float("l2");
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
  PARAMO_CHECK(FindRuleSchema(rule) != nullptr);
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
    : step_(StepOf(rule)), dim_(dim), parameters_(parameters), steps_(rows) {
  for (const auto& parameter : FindRuleSchema(rule)->parameters) {
    parameters_.try_emplace(parameter.name, parameter.default_value);
  }
  if (rule != "adamw" && step_ != &PartialRowwiseAdam && step_ != &Ftrl) {
    coupled_decay_ = static_cast<float>(parameters_.at("weight_decay"));
    parameters_.erase("weight_decay");  // Adam would take it for adamw's
  }
  if (step_ != &Sgd) first_.resize(rows * dim);
  if (slot_floats() > dim) second_.resize(rows * dim);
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
  step_({parameters_, factor, ++steps_[row], dim_, gradient, values,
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
  for (size_t i = 0; i < slot_floats(); ++i) {
    slots.push_back((i < dim_ ? first_ : second_)[row * dim_ + i % dim_]);
  }
  return step_ == &Adam || step_ == &PartialRowwiseAdam ? steps_[row] : 0;
}

// FTRL computes its weights from z, so zeros would erase them.
std::vector<float> ReferenceRule::InitialSlots(
    absl::Span<const float> values) const {
  std::vector<float> slots(values.size() / dim_ * slot_floats());
  if (step_ != &Ftrl) return slots;
  const double l1 = parameters_.at("l1");
  const double slope =
      parameters_.at("beta") / parameters_.at("lr") + parameters_.at("l2");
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
