// KeyPlan for Python. Its work runs without the GIL.
#include "paramo/key_plan.h"

#include <pybind11/pybind11.h>

#include <algorithm>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/handle.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Bags that own their arrays.
class OwnedBags {
 public:
  // Arguments as for Bags in paramo/_core.pyi. Throws ValueError for offsets
  // that do not ascend from 0 within the keys.
  OwnedBags(int mode, size_t keys, size_t bags, const py::object& offsets,
            const py::object& weights, const py::object& padding) {
    if (mode < 0 || mode > static_cast<int>(Bags::Mode::kMax)) {
      throw py::value_error("unknown pooling mode");
    }
    mode_ = static_cast<Bags::Mode>(mode);
    Borrowed memory;
    if (!padding.is_none()) padding_ = padding.cast<uint64_t>();
    if (!weights.is_none()) {
      const std::span<const float> given = memory.Floats(weights);
      weights_.assign(given.begin(), given.end());
    }
    if (mode_ == Bags::Mode::kRows) return;
    if (offsets.is_none()) {
      offsets_.resize(bags + 1);
      for (size_t i = 1; i <= bags; ++i) {
        offsets_[i] = static_cast<int64_t>(keys / bags * i);
      }
    } else {
      const std::span<const int64_t> given = memory.Integers(offsets);
      offsets_.reserve(given.size() + 1);
      offsets_.assign(given.begin(), given.end());
      offsets_.resize(bags + 1, bags == 0 ? 0 : static_cast<int64_t>(keys));
    }
    if (offsets_.front() != 0 || offsets_.back() > static_cast<int64_t>(keys) ||
        !std::ranges::is_sorted(offsets_)) {
      throw py::value_error("invalid offsets");
    }
    if (bags == keys && weights_.empty() && !padding_.has_value() &&
        std::ranges::adjacent_find(offsets_) == offsets_.end()) {
      mode_ = Bags::Mode::kRows;  // every bag has one key
    }
  }

  Bags view() const { return {mode_, offsets_, weights_, padding_}; }

 private:
  Bags::Mode mode_ = Bags::Mode::kRows;
  std::vector<int64_t> offsets_;
  std::vector<float> weights_;
  std::optional<uint64_t> padding_;
};

// Signed keys are read as the servers' unsigned ones.
std::span<const uint64_t> KeysOf(const py::object& keys, Borrowed& memory) {
  const std::span<const int64_t> list = memory.Integers(keys);
  return {reinterpret_cast<const uint64_t*>(list.data()), list.size()};
}

KeyPlan MakeKeyPlan(ClusterHandle& cluster, const Table& table,
                    const py::object& keys) {
  const auto use = cluster.Open();
  Borrowed memory;
  const std::span<const uint64_t> list = KeysOf(keys, memory);
  if (list.size() >> 32 != 0) throw py::value_error("more than 2^32 keys");
  const py::gil_scoped_release released;
  return {table, list};
}

py::bytearray PlannedKeysOf(const KeyPlan& plan) {
  return {reinterpret_cast<const char*>(plan.keys().data()),
          plan.keys().size_bytes()};
}

bool PlanMatches(const KeyPlan& plan, const Table& table,
                 const py::object& keys) {
  Borrowed memory;
  return plan.Matches(table, KeysOf(keys, memory));
}

void PoolRows(const KeyPlan& plan, const OwnedBags& bags,
              const py::object& rows, const py::object& out) {
  Borrowed memory;
  const Bags shape = bags.view();
  const std::span<const float> from = memory.Floats(rows);
  const std::span<float> to = memory.WritableFloats(out);
  RaiseUnlessOk([&] {
    const py::gil_scoped_release released;
    return plan.Pool(shape, from, to);
  }());
}

void SumRowGradients(const KeyPlan& plan, const OwnedBags& bags,
                     const py::object& rows, const py::object& grads,
                     const py::object& row_grads,
                     const py::object& weight_grads) {
  Borrowed memory;
  const Bags shape = bags.view();
  const std::span<const float> values = memory.Floats(rows);
  OutputGradients from;
  from.values = memory.Matrix(grads, from.stride);
  const std::span<float> to_rows = memory.WritableFloats(row_grads);
  const std::span<float> to_weights = weight_grads.is_none()
                                          ? std::span<float>()
                                          : memory.WritableFloats(weight_grads);
  RaiseUnlessOk([&] {
    const py::gil_scoped_release released;
    return plan.SumGradients(shape, values, from, to_rows, to_weights);
  }());
}

}  // namespace

void BindKeyPlan(py::module_& module) {
  py::class_<OwnedBags>(module, "Bags")
      .def(py::init<int, size_t, size_t, const py::object&, const py::object&,
                    const py::object&>());
  py::class_<KeyPlan>(module, "KeyPlan")
      .def(py::init(&MakeKeyPlan))
      .def("keys", &PlannedKeysOf)
      .def("matches", &PlanMatches)
      .def("pool", &PoolRows)
      .def("sum_gradients", &SumRowGradients);
}

}  // namespace paramo::python
