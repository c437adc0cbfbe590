// Lookahead: plans and pulls the coming batches of one loop. Arguments and
// results are described in paramo/_core.pyi.
#include <pybind11/pybind11.h>

#include <cstdint>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/handle.h"
#include "client/python/lookups.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// An early pull is wasted if the step fetches this share of its rows again: it
// then moves at least five bytes for each one that it saves the step.
constexpr double kWastedShare = 0.8;
// After so many wasted pulls in a row, a table is left to the step.
constexpr int kWastedMax = 3;
// After so many batches, all tables are pulled early once.
constexpr uint64_t kTrialBatches = 32;

// Threads: one at a time, with the GIL.
class Lookahead {
 public:
  explicit Lookahead(std::shared_ptr<ClusterHandle> cluster)
      : cluster_(std::move(cluster)) {}

  void Expect(const py::list& lookups) {
    std::vector<Expected> expected;
    for (const py::handle handle : lookups) {
      const auto item = handle.cast<py::tuple>();
      Expected& one =
          expected.emplace_back(item[0].cast<const Table&>(),
                                KeyOfTable(item[1].cast<uint64_t>(), item[0]),
                                item[2].cast<size_t>());
      if (item[3].is_none()) continue;
      one.range = {.axis = item[3].cast<int>(),
                   .start = item[4].cast<Py_ssize_t>(),
                   .width = item[5].cast<Py_ssize_t>()};
    }
    expected_ = std::move(expected);
  }

  std::unique_ptr<Lookups> Plan(const py::list& arrays, bool on_thread,
                                uint32_t keep) const {
    auto lookups = std::make_unique<Lookups>(expected_.size());
    for (size_t i = 0; i < expected_.size(); ++i) {
      const Expected& one = expected_[i];
      const py::object array = arrays[one.array];
      lookups->Add(one.key, one.table, i, [&](std::vector<uint64_t>& ids) {
        return !array.is_none() && AppendIntegers(array, one.range, ids);
      });
    }
    lookups->Plan(*cluster_, on_thread, keep);
    return lookups;
  }

  void PullEarly(Lookups& lookups) {
    const bool is_trial = ++batches_ % kTrialBatches == 0;
    lookups.PullEarly(*cluster_, [&](uint64_t owner) {
      return is_trial || wasted_[owner] < kWastedMax;
    });
  }

  void Finish(Lookups& lookups, bool has_arrived) {
    lookups.ReportRefetched(has_arrived, [this](uint64_t owner, double share) {
      int& count = wasted_[owner];
      count = share >= kWastedShare ? count + 1 : 0;
    });
  }

 private:
  struct Expected {
    Table table;
    TableKey key;
    size_t array = 0;
    std::optional<AxisRange> range = std::nullopt;
  };

  const std::shared_ptr<ClusterHandle> cluster_;
  std::vector<Expected> expected_;
  uint64_t batches_ = 0;
  absl::flat_hash_map<uint64_t, int> wasted_;  // pulls in a row, by owner
};

}  // namespace

void BindLookahead(py::module_& module) {
  py::class_<Lookahead>(module, "Lookahead")
      .def(py::init<std::shared_ptr<ClusterHandle>>())
      .def("expect", &Lookahead::Expect)
      .def("plan", &Lookahead::Plan)
      .def("pull_early", &Lookahead::PullEarly)
      .def("finish", &Lookahead::Finish);
}

}  // namespace paramo::python
