// The update rules once more, for the reference run: plain scalar loops,
// written from the papers and docs/reference/rules.md and not from the servers'
// code, so that the comparison of both means something.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "absl/types/span.h"

namespace paramo {

// One table's optimizer: the rule, and its memory of past gradients by row.
class ReferenceRule {
 public:
  using Parameters = std::map<std::string, double>;

  // `rule` is in ListOfferedRules(); parameters left out take their defaults.
  ReferenceRule(const std::string& rule, const Parameters& parameters,
                size_t rows, size_t dim);

  // Adds rows without a past, up to `rows` in all.
  void Grow(size_t rows);

  // One step of row `row` with lr x `factor`; adam counts the steps of a row.
  // Shapes: gradient and values [n], n at most dim: the elements of a last row
  //         that are beyond its tensor are left out, and count as 0.
  // Threads: several at once, on different rows.
  void Apply(size_t row, absl::Span<const float> gradient,
             absl::Span<float> values, double factor = 1);

  // Starts to load the row's state into the processor's cache.
  void Prefetch(size_t row) const {
    __builtin_prefetch(&steps_[row]);
    if (!first_.empty()) __builtin_prefetch(&first_[row * dim_]);
    if (!second_.empty()) __builtin_prefetch(&second_[row * dim_]);
  }

  // The state of a row as servers lay it out. Shapes: slots [slot_floats()].
  size_t slot_floats() const;
  void SetState(size_t row, absl::Span<const float> slots, uint64_t step);
  // Returns the row's steps, or 0 if the rule does not count them.
  uint64_t AppendState(size_t row, std::vector<float>& slots) const;
  // Returns the slots with which training starts from the rows `values`.
  std::vector<float> InitialSlots(absl::Span<const float> values) const;

 private:
  // The parameters of all rules; zero where this rule has none.
  struct Settings {
    double lr, momentum, rho, beta, beta1, beta2, l1, l2, weight_decay;
    float eps, initial_accumulator_value;
  };

  // What one step of one row works on, and the step itself.
  struct RowStep;
  using Step = void (*)(const RowStep&);

  static void Sgd(const RowStep& s);
  static void Momentum(const RowStep& s);
  static void Nesterov(const RowStep& s);
  static void Adagrad(const RowStep& s);
  static void RowwiseAdagrad(const RowStep& s);
  static void Rmsprop(const RowStep& s);
  static void Adam(const RowStep& s);
  static void PartialRowwiseAdam(const RowStep& s);
  static void Ftrl(const RowStep& s);
  static Step StepOf(const std::string& rule);

  const Step step_;
  const size_t dim_;
  Settings settings_ = {};
  float coupled_decay_ = 0;    // times the value, added to the gradient
  std::vector<float> first_;   // [rows, dim]: velocity, sum of squares, mean, z
  std::vector<float> second_;  // [rows, dim]: adam's mean square, ftrl's n
  std::vector<uint32_t> steps_;  // of each row
};

// In f64 and in the order of docs/reference/rules.md, "Order of sums".
double SumOfSquares(absl::Span<const float> values);

}  // namespace paramo
