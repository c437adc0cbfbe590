#include "client/python/batch/host_call.h"

#include <algorithm>
#include <string>

#include "client/python/batch/key_plans.h"
#include "client/python/bind.h"
#include "client/python/buffer.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Gives every bag an end. Without offsets, all bags have the same size.
std::vector<int64_t> BagBounds(py::handle given, size_t ids, size_t bags) {
  std::vector<int64_t> offsets;
  offsets.reserve(bags + 1);
  if (given.is_none()) {
    for (size_t i = 0; i < bags; ++i) {
      offsets.push_back(static_cast<int64_t>(ids / bags * i));
    }
  } else {
    AppendIntegers(given, offsets);
  }
  if (offsets.empty()) return {0};
  bool descends = false;
  for (size_t i = 1; i < offsets.size(); ++i) {
    descends |= offsets[i] < offsets[i - 1];
  }
  if (descends || offsets.front() != 0 ||
      offsets.back() > static_cast<int64_t>(ids) || offsets.size() < bags ||
      offsets.size() > bags + 1) {
    throw py::value_error("the offsets do not ascend from 0");
  }
  offsets.resize(bags + 1, static_cast<int64_t>(ids));
  return offsets;
}

bool HasOneIdEach(std::span<const int64_t> offsets) {
  uint64_t differs = 0;
  for (size_t i = 0; i < offsets.size(); ++i) differs |= offsets[i] ^ i;
  return differs == 0;
}

Bags::Mode ModeOf(int mode) {
  if (mode < 0 || mode > static_cast<int>(Bags::Mode::kMax)) {
    throw py::value_error("unknown pooling mode");
  }
  return static_cast<Bags::Mode>(mode);
}

}  // namespace

HostCall::HostCall(const py::tuple& input, int pooling_mode,
                   py::handle padding_key, size_t output_count,
                   py::handle given_ids, py::handle given_offsets,
                   py::handle given_weights, uint64_t key_count)
    : key(KeyOfTable(input)),
      mode(ModeOf(pooling_mode)),
      outputs(output_count) {
  const bool is_weighted = !given_weights.is_none();
  if (!padding_key.is_none()) padding = KeyOfInteger(padding_key);
  AppendIntegers(given_ids, ids);
  if (is_weighted) AppendFloats(given_weights, weights);
  if (is_weighted && weights.size() != ids.size()) {
    throw py::value_error("there is not one weight for each id");
  }
  const bool may_give_rows = !is_weighted && !padding.has_value();
  if (mode == Bags::Mode::kRows ||
      (may_give_rows && given_offsets.is_none() && outputs == ids.size())) {
    mode = Bags::Mode::kRows;
    used = outputs = ids.size();
  } else {
    offsets = BagBounds(given_offsets, ids.size(), outputs);
    used = offsets.back();
    if (may_give_rows && HasOneIdEach(offsets)) {
      mode = Bags::Mode::kRows;
      offsets = std::vector<int64_t>();
    }
  }
  if (const uint64_t highest = FindHighest(ids);
      key_count > 0 && highest >= key_count) {
    throw py::index_error(std::to_string(static_cast<int64_t>(highest)));
  }
}

void HostCall::CheckWinners(size_t dim) const {
  if (mode == Bags::Mode::kMax && winners.size() != outputs * dim) {
    throw py::value_error("the maxima of a call are not known");
  }
}

void BindHostCall(py::module_& module) {
  py::class_<HostCall>(module, "HostCall")
      .def(py::init<const py::tuple&, int, py::handle, size_t, py::handle,
                    py::handle, py::handle, uint64_t>())
      .def_readonly("used", &HostCall::used)
      .def("ids",
           [](const HostCall& call) { return BytesOf<uint64_t>(call.ids); });
}

}  // namespace paramo::python
