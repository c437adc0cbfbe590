// The distinct keys of several tables of one width, with their routing. Their
// rows follow each other in one matrix.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <span>
#include <vector>

#include "paramo/key_plan.h"
#include "paramo/table.h"
#include "paramo/tensor.h"

namespace paramo::python {

// Arguments and results are described in paramo/_core.pyi.
// Threads: any, once it is filled.
class KeyPlans {
 public:
  struct Member {
    Table table;
    KeyPlan plan;
  };

  void Add(const Member& member);

  // Throws IndexError if there is no such member.
  const Member& at(size_t index) const { return members_.at(index); }
  size_t size() const { return members_.size(); }
  // The first row of each member, and then the number of rows.
  const std::vector<size_t>& bounds() const { return bounds_; }

  // Appends a push of each member's rows. Throws ValueError for a wrong size.
  void AddParts(std::span<const float> grads, const pybind11::list& lr_scales,
                std::vector<PushPart>& parts) const;

 private:
  std::vector<Member> members_;
  std::vector<size_t> bounds_ = {0};
};

}  // namespace paramo::python
