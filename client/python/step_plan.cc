// StepPlan: how every step of an optimizer pushes its gradients. Arguments and
// results are described in paramo/_core.pyi.
#include <pybind11/pybind11.h>

#include <algorithm>
#include <bit>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "client/python/batch/key_plans.h"
#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/call_parts.h"
#include "client/python/pending_step.h"
#include "paramo/compression.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Without a branch, so that the compiler vectorizes the loop.
bool HasNonFinite(std::span<const float> values) {
  constexpr uint32_t kExponent = 0x7F800000;
  uint32_t highest = 0;
  for (const float value : values) {
    highest = std::max(highest, std::bit_cast<uint32_t>(value) & kExponent);
  }
  return highest == kExponent;
}

std::vector<double> RatesOf(const py::list& given) {
  std::vector<double> rates;
  rates.reserve(given.size());
  for (const py::handle rate : given) rates.push_back(rate.cast<double>());
  return rates;
}

// Immutable. Threads: any, with the GIL.
class StepPlan {
 public:
  StepPlan(const py::dict& tables, const py::list& tensors) {
    for (const auto& [owner, rate] : tables) {
      table_rates_[owner.cast<uint64_t>()] = rate.cast<size_t>();
    }
    for (const py::handle handle : tensors) {
      const auto item = handle.cast<py::tuple>();
      DenseEntry& entry = dense_.emplace_back(item[0].cast<const Tensor&>());
      if (!item[1].is_none()) {
        entry.compressor = item[1].cast<const PushCompressor&>();
      }
      entry.rate = item[2].cast<size_t>();
    }
  }

  py::object AddGradients(PendingStep& step, const py::list& groups,
                          const py::list& table_rates, const py::list& parts,
                          const py::list& dense, const py::list& dense_rates,
                          bool are_finite) const {
    Call<PushPart>& push = step.push();
    const size_t first = push.parts.size();
    std::vector<const TableInfo*> infos;  // of each new part
    AddGroups(groups, RatesOf(table_rates), push, infos);
    AddPushParts(parts, /*initial=*/false, push);
    for (const py::handle part : parts) {
      infos.push_back(&part.cast<py::tuple>()[0].cast<const Table&>().info());
    }
    AddDense(dense, RatesOf(dense_rates), push, infos);
    if (are_finite) return py::none();

    // A server would refuse only its own share of the step.
    const auto added = std::span(push.parts).subspan(first);
    const size_t faulty = [&] {
      const py::gil_scoped_release released;
      return std::ranges::find_if(added, HasNonFinite, &PushPart::grads) -
             added.begin();
    }();
    if (faulty == added.size()) return py::none();
    while (push.parts.size() > first) push.parts.pop_back();
    return py::str(infos[faulty]->spec.name);
  }

 private:
  struct DenseEntry {
    Tensor tensor;
    std::optional<PushCompressor> compressor = std::nullopt;
    size_t rate = 0;
  };

  void AddGroups(const py::list& groups, const std::vector<double>& rates,
                 Call<PushPart>& push,
                 std::vector<const TableInfo*>& infos) const {
    for (const py::handle handle : groups) {
      const auto group = handle.cast<py::tuple>();
      const py::object given = group[0];
      const auto& plans = given.cast<const KeyPlans&>();
      std::span<const float> grads = push.memory.Floats(group[1]);
      for (size_t i = 0; i < plans.size(); ++i) {
        const KeyPlans::Member& member = plans.at(i);
        const size_t floats = member.plan.keys().size() * member.table.dim();
        if (floats > grads.size()) {
          throw py::value_error("the gradients do not fit their keys");
        }
        // The part shares the plan's keys.
        push.parts.emplace_back(member.plan, grads.first(floats))
            .WithLrScale(rates.at(table_rates_.at(member.owner)));
        infos.push_back(&member.table.info());
        grads = grads.subspan(floats);
      }
    }
  }

  void AddDense(const py::list& grads, const std::vector<double>& rates,
                Call<PushPart>& push,
                std::vector<const TableInfo*>& infos) const {
    for (size_t i = 0; i < dense_.size(); ++i) {
      const py::object grad = grads[i];
      if (grad.is_none()) continue;
      const DenseEntry& entry = dense_[i];
      PushPart& part =
          push.parts.emplace_back(entry.tensor, push.memory.GatherFloats(grad));
      part.WithLrScale(rates.at(entry.rate));
      if (entry.compressor.has_value()) part.Compressed(*entry.compressor);
      infos.push_back(&entry.tensor.info());
    }
  }

  absl::flat_hash_map<uint64_t, size_t> table_rates_;  // by owner
  std::vector<DenseEntry> dense_;
};

// As with NumPy's `!=`, a NaN differs from itself.
bool AreDifferent(std::span<const float> first, std::span<const float> second) {
  if (first.size() != second.size()) return true;
  uint32_t differs = 0;
  for (size_t i = 0; i < first.size(); ++i) {
    differs |= static_cast<uint32_t>(first[i] != second[i]);
  }
  return differs != 0;
}

py::list FindDifferent(const py::list& firsts, const py::list& seconds) {
  py::list indices;
  for (size_t i = 0; i < firsts.size(); ++i) {
    Borrowed memory;
    if (AreDifferent(memory.GatherFloats(firsts[i]),
                     memory.GatherFloats(seconds[i]))) {
      indices.append(i);
    }
  }
  return indices;
}

}  // namespace

void BindStepPlan(py::module_& module) {
  py::class_<StepPlan>(module, "StepPlan")
      .def(py::init<const py::dict&, const py::list&>())
      .def("add_gradients", &StepPlan::AddGradients);
  module.def("find_different", &FindDifferent);
}

}  // namespace paramo::python
