#include "client/python/batch/key_plans.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "client/python/bind.h"
#include "client/python/buffer.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

KeyPlans SelectPlans(const KeyPlans& plans, const py::list& indices) {
  KeyPlans chosen;
  for (const py::handle index : indices) {
    chosen.Add(plans.at(index.cast<size_t>()));
  }
  return chosen;
}

// Returns the plans of the union with the keys of `later`, and the new places
// of the rows of `earlier` and then of `later`.
py::tuple UnitePlans(const KeyPlans& earlier, const py::list& partners,
                     const KeyPlans& later) {
  if (partners.size() != earlier.size()) {
    throw py::value_error("each earlier member needs a partner");
  }
  const size_t none = earlier.size();
  std::vector<size_t> earlier_of(later.size(), none);
  for (size_t i = 0; i < earlier.size(); ++i) {
    earlier_of.at(partners[i].cast<size_t>()) = i;
  }
  KeyPlans united;
  const size_t earlier_rows = earlier.bounds().back();
  std::vector<int64_t> places(earlier_rows + later.bounds().back());
  {
    const py::gil_scoped_release released;
    std::vector<uint64_t> keys;
    for (size_t i = 0; i < later.size(); ++i) {
      const KeyPlans::Member& own = later.at(i);
      const size_t count = own.plan.keys().size();
      keys.assign(own.plan.keys().begin(), own.plan.keys().end());
      if (earlier_of[i] != none) {
        const auto more = earlier.at(earlier_of[i]).plan.keys();
        keys.insert(keys.end(), more.begin(), more.end());
      }
      const KeyPlan plan(own.table, keys);
      const auto first = static_cast<int64_t>(united.bounds().back());
      for (size_t k = 0; k < keys.size(); ++k) {
        const size_t row = k < count
                               ? earlier_rows + later.bounds()[i] + k
                               : earlier.bounds()[earlier_of[i]] + k - count;
        places[row] = first + plan.inverse()[k];
      }
      united.Add({own.table, plan, own.owner});
    }
  }
  return py::make_tuple(std::move(united), BytesOf<int64_t>(places));
}

KeyPlans Reassign(const KeyPlans& plans, size_t index, const Table& table,
                  uint64_t owner) {
  KeyPlans result;
  result.Add({table, KeyPlan(table, plans.at(index).plan.keys()), owner});
  return result;
}

py::list HighestKeys(const KeyPlans& plans) {
  py::list highest;
  for (size_t i = 0; i < plans.size(); ++i) {
    highest.append(FindHighest(plans.at(i).plan.keys()));
  }
  return highest;
}

}  // namespace

uint64_t FindHighest(std::span<const uint64_t> keys) {
  uint64_t highest = 0;
  for (const uint64_t key : keys) highest = std::max(highest, key);
  return highest;
}

void KeyPlans::Add(const Member& member) {
  bounds_.push_back(bounds_.back() + member.plan.keys().size());
  members_.push_back(member);
}

void BindKeyPlans(py::module_& module) {
  py::class_<KeyPlans>(module, "KeyPlans")
      .def("bounds",
           [](const KeyPlans& plans) {
             py::list bounds;
             for (const size_t bound : plans.bounds()) bounds.append(bound);
             return bounds;
           })
      .def("keys",
           [](const KeyPlans& plans, size_t index) {
             return BytesOf(plans.at(index).plan.keys());
           })
      .def("highest", &HighestKeys)
      .def("reassign", &Reassign)
      .def("select", &SelectPlans)
      .def("unite", &UnitePlans);
}

}  // namespace paramo::python
