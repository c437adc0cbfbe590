// CallGroup: calls of tables of one width, as one call of a matrix that has all
// their rows. Arguments and results are described in paramo/_core.pyi.
#include <pybind11/pybind11.h>

#include <algorithm>
#include <cstdint>
#include <memory>
#include <numeric>
#include <span>
#include <tuple>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/container/inlined_vector.h"
#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/key_plans.h"
#include "client/python/table_call.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// The sums of a large batch do not fit into the cache.
constexpr size_t kIdsAhead = 16;

// `planned` has exactly the ids that the call uses.
Status SumOneCall(const TableCall& call, const PlannedRows& planned,
                  const OutputGradients& grads, std::span<float> sums) {
  Bags bags = {
      .mode = call.mode, .offsets = call.offsets, .padding = call.padding};
  std::vector<int64_t> offsets;
  if (call.is_weighted) bags.weights = {call.weights.data(), call.used};
  if (call.offsets.empty() && call.is_weighted) {
    offsets.resize(call.outputs + 1);
    std::iota(offsets.begin(), offsets.end(), 0);
    bags.offsets = offsets;
  } else if (call.offsets.empty()) {
    bags.mode = Bags::Mode::kRows;
  }
  // Other modes only check the size of the rows.
  const std::span<const float> rows =
      call.mode == Bags::Mode::kMax ? planned.rows : sums;
  return planned.plan.SumGradients(bags, rows, grads, sums);
}

// Adds the call's terms as KeyPlan::SumGradients does, so several calls give
// the bits of one call with all their ids. Id k belongs to row `inverse[k]` of
// `sums`. The mode is not kMax.
void AddCall(const TableCall& call, std::span<const uint32_t> inverse,
             const StridedRows& grads, std::span<float> sums) {
  const size_t dim = call.dim();
  const auto is_counted = [&call](uint64_t id) { return id != call.padding; };
  for (size_t bag = 0; bag < call.outputs; ++bag) {
    const auto begin = static_cast<size_t>(call.Start(bag));
    const auto ids =
        std::span(call.ids).subspan(begin, call.Start(bag + 1) - begin);
    float scale = 1;
    if (call.mode == Bags::Mode::kMean) {
      const size_t count = std::ranges::count_if(ids, is_counted);
      scale /= static_cast<float>(std::max<size_t>(count, 1));
    }
    const float* grad = grads.Row(bag);
    for (size_t k = begin; k < begin + ids.size(); ++k) {
      if (k + kIdsAhead < inverse.size()) {
        const float* ahead = sums.data() + inverse[k + kIdsAhead] * dim;
        __builtin_prefetch(ahead);
        __builtin_prefetch(ahead + dim - 1);
      }
      if (!is_counted(call.ids[k])) continue;
      const float factor = call.is_weighted ? scale * call.weights[k] : scale;
      float* row = sums.data() + inverse[k] * dim;
      for (size_t i = 0; i < dim; ++i) row[i] += factor * grad[i];
    }
  }
}

// Threads: one at a time.
class CallGroup {
 public:
  CallGroup(const py::list& calls, bool for_gradients)
      : calls_(PulledCalls(calls)), places_(calls_.size()) {
    if (calls_.empty()) throw py::value_error("a group needs a call");
    dim_ = calls_[0]->dim();
    for (const auto& call : calls_) {
      if (call->dim() != dim_) throw py::value_error("the widths differ");
    }
    const py::gil_scoped_release released;
    FindMembers(for_gradients);
    for (Member& member : members_) {
      if (for_gradients && !IsWhole(member)) Replan(member);
      plans_.Add({member.planned->table, member.planned->plan,
                  calls_[member.calls[0]]->key.first});
    }
  }

  py::tuple Layout() const {
    py::list firsts;
    for (const Member& member : members_) firsts.append(member.calls[0]);
    return py::make_tuple(plans_, firsts, plans_.bounds().back());
  }

  void SumGradients(const py::list& given, py::handle result) const {
    Borrowed memory;
    const std::span<float> sums = memory.WritableFloats(result);
    if (sums.size() != plans_.bounds().back() * dim_) {
      throw py::value_error("the result has the wrong size");
    }
    std::vector<StridedRows> grads(calls_.size());
    for (size_t i = 0; i < calls_.size(); ++i) {
      grads[i] = memory.Rows(given[i], calls_[i]->outputs, dim_);
      if (calls_[i]->mode != Bags::Mode::kRows && !grads[i].is_matrix()) {
        throw py::value_error("the gradient of bags is not a matrix");
      }
    }
    RaiseUnlessOk([&] {
      const py::gil_scoped_release released;
      const std::vector<size_t>& bounds = plans_.bounds();
      for (size_t i = 0; i < members_.size(); ++i) {
        const size_t floats = (bounds[i + 1] - bounds[i]) * dim_;
        Status status =
            Sum(members_[i], grads, sums.subspan(bounds[i] * dim_, floats));
        if (!status.ok()) return status;
      }
      return Status();
    }());
  }

  py::tuple Arguments(bool pads) const {
    std::vector<int64_t> indices;
    std::vector<int64_t> offsets;
    std::vector<float> weights;
    for (size_t i = 0; i < calls_.size(); ++i) {
      const TableCall& call = *calls_[i];
      const size_t before = indices.size();
      const size_t bags = call.mode == Bags::Mode::kRows ? 0 : call.outputs;
      for (size_t bag = 0; bag < bags; ++bag) {
        offsets.push_back(static_cast<int64_t>(before) + call.Start(bag));
      }
      AppendUsedWeights(call, weights);
      const auto [member, first] = places_[i];
      const auto inverse = members_[member].planned->plan.inverse();
      const auto base = static_cast<int64_t>(plans_.bounds()[member]);
      indices.resize(before + call.used);
      for (size_t k = 0; k < call.used; ++k) {
        indices[before + k] = base + inverse[first + k];
      }
      if (!pads || !call.padding.has_value()) continue;
      for (size_t k = 0; k < call.used; ++k) {
        if (call.ids[k] != *call.padding) continue;
        indices[before + k] = static_cast<int64_t>(plans_.bounds().back());
      }
    }
    return py::make_tuple(BytesOf<int64_t>(indices), BytesOf<int64_t>(offsets),
                          BytesOf<float>(weights));
  }

  void CopyRows(py::handle result) const {
    Borrowed memory;
    const std::span<float> rows = memory.WritableFloats(result);
    if (rows.size() != (plans_.bounds().back() + 1) * dim_) {
      throw py::value_error("the result has the wrong size");
    }
    const py::gil_scoped_release released;
    for (size_t i = 0; i < members_.size(); ++i) {
      std::ranges::copy(members_[i].planned->rows,
                        rows.data() + plans_.bounds()[i] * dim_);
    }
    std::ranges::fill(rows.last(dim_), 0.0F);
  }

 private:
  struct Member {
    std::shared_ptr<const PlannedRows> planned;
    absl::InlinedVector<size_t, 4> calls;  // indices, ascending
  };
  struct Place {
    size_t member = 0;
    size_t first = 0;  // of a call's ids among those of the member's plan
  };

  static void AppendUsedWeights(const TableCall& call,
                                std::vector<float>& weights) {
    if (!call.is_weighted) return;
    weights.insert(weights.end(), call.weights.data(),
                   call.weights.data() + call.used);
  }

  // The members of gradients do not depend on which calls have shared a pull,
  // so the sums have the same bits with and without prefetch.
  void FindMembers(bool for_gradients) {
    using Key = std::tuple<TableKey, Bags::Mode, bool, std::optional<uint64_t>,
                           const void*>;
    absl::flat_hash_map<Key, size_t> numbers;
    numbers.reserve(calls_.size());
    for (size_t i = 0; i < calls_.size(); ++i) {
      const TableCall& call = *calls_[i];
      // The gradient of a maximum depends on the rows that its call has read.
      const void* own = call.mode == Bags::Mode::kMax ? &calls_[i] : nullptr;
      const Key key = {call.key, call.mode, call.is_weighted, call.padding,
                       for_gradients ? own : call.pulled.get()};
      const auto [found, is_new] = numbers.try_emplace(key, members_.size());
      if (is_new) members_.emplace_back().planned = call.pulled;
      members_[found->second].calls.push_back(i);
      places_[i] = {found->second, call.first};
    }
  }

  // Whether the member's plan has exactly the ids of its calls, in their order.
  bool IsWhole(const Member& member) const {
    size_t end = 0;
    for (const size_t i : member.calls) {
      const TableCall& call = *calls_[i];
      if (call.pulled != member.planned || call.first != end) return false;
      end += call.used;
    }
    return end == member.planned->plan.inverse().size();
  }

  // Gives the calls a plan of their own, which has rows only for a maximum.
  void Replan(Member& member) {
    std::vector<uint64_t> ids;
    for (const size_t i : member.calls) {
      const TableCall& call = *calls_[i];
      places_[i].first = ids.size();
      ids.insert(ids.end(), call.ids.data(), call.ids.data() + call.used);
    }
    const TableCall& call = *calls_[member.calls[0]];
    const KeyPlan plan(call.table, ids);
    auto rows = std::make_shared<std::vector<float>>();
    if (call.mode == Bags::Mode::kMax) {
      rows->resize(plan.keys().size() * dim_);
      for (size_t k = 0; k < call.used; ++k) {
        const size_t old = call.pulled->plan.inverse()[call.first + k];
        std::copy_n(&call.pulled->rows[old * dim_], dim_,
                    &(*rows)[plan.inverse()[k] * dim_]);
      }
    }
    member.planned = std::make_shared<PlannedRows>(
        PlannedRows{call.table, plan, *rows, rows});
  }

  Status Sum(const Member& member, std::span<const StridedRows> grads,
             std::span<float> sums) const {
    const size_t first = member.calls[0];
    if (member.calls.size() == 1 && grads[first].is_matrix()) {
      return SumOneCall(*calls_[first], *member.planned,
                        {grads[first].values, grads[first].stride}, sums);
    }
    const auto inverse = member.planned->plan.inverse();
    std::ranges::fill(sums, 0.0F);
    for (const size_t i : member.calls) {
      AddCall(*calls_[i], inverse.subspan(places_[i].first), grads[i], sums);
    }
    return Status();
  }

  std::vector<std::shared_ptr<TableCall>> calls_;
  std::vector<Place> places_;  // by call
  std::vector<Member> members_;
  KeyPlans plans_;  // by member
  size_t dim_ = 0;
};

}  // namespace

void BindCallGroup(py::module_& module) {
  py::class_<CallGroup>(module, "CallGroup")
      .def(py::init<const py::list&, bool>())
      .def("layout", &CallGroup::Layout)
      .def("sum_gradients", &CallGroup::SumGradients)
      .def("arguments", &CallGroup::Arguments)
      .def("copy_rows", &CallGroup::CopyRows);
}

}  // namespace paramo::python
