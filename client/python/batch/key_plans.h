// The distinct keys of several tables of one width, with their routing. Their
// rows follow each other in one matrix.
#pragma once

#include <pybind11/pybind11.h>

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "paramo/key_plan.h"
#include "paramo/table.h"

namespace paramo::python {

// Returns 0 without keys.
uint64_t FindHighest(std::span<const uint64_t> keys);

// Arguments and results are described in paramo/_core.pyi.
// Threads: any, once it is filled.
class KeyPlans {
 public:
  struct Member {
    Table table;
    KeyPlan plan;
    uint64_t owner = 0;  // as in TableKey
  };

  void Add(const Member& member);

  // Throws IndexError if there is no such member.
  const Member& at(size_t index) const { return members_.at(index); }
  size_t size() const { return members_.size(); }
  // The first row of each member, and then the number of rows.
  const std::vector<size_t>& bounds() const { return bounds_; }

 private:
  std::vector<Member> members_;
  std::vector<size_t> bounds_ = {0};
};

}  // namespace paramo::python
