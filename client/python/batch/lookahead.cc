// Lookahead: pulls the coming batches of one loop early. Arguments and results
// are described in paramo/_core.pyi.
#include <pybind11/pybind11.h>

#include <algorithm>
#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "client/python/batch/batch_keys.h"
#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/handle.h"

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

  void PullEarly(BatchKeys& batch) {
    const bool is_trial = ++batches_ % kTrialBatches == 0;
    batch.PullEarly(*cluster_, floats_ + floats_ / 4, [&](uint64_t owner) {
      return is_trial || wasted_[owner] < kWastedMax;
    });
  }

  void Finish(const BatchKeys& batch) {
    floats_ = std::max(batch.arrived_floats(), floats_ - floats_ / 16);
    batch.ReportRefetched([this](uint64_t owner, double share) {
      int& count = wasted_[owner];
      count = share >= kWastedShare ? count + 1 : 0;
    });
  }

 private:
  const std::shared_ptr<ClusterHandle> cluster_;
  uint64_t batches_ = 0;
  size_t floats_ = 0;  // of the rows of the largest recent batch
  absl::flat_hash_map<uint64_t, int> wasted_;  // pulls in a row, by owner
};

void Announce(ClusterHandle& cluster, const py::list& tables,
              const py::list& keys, uint32_t keep) {
  const auto use = cluster.Open();
  Borrowed memory;
  std::vector<AnnouncedKeys> parts;
  parts.reserve(tables.size());
  for (size_t i = 0; i < tables.size(); ++i) {
    parts.push_back({tables[i].cast<const Table&>(), memory.Keys(keys[i])});
  }
  const py::gil_scoped_release released;
  (**use).Announce(parts, keep);
}

}  // namespace

void BindLookahead(py::module_& module) {
  py::class_<Lookahead>(module, "Lookahead")
      .def(py::init<std::shared_ptr<ClusterHandle>>())
      .def("pull_early", &Lookahead::PullEarly)
      .def("finish", &Lookahead::Finish);
  module.def("announce", &Announce);
  module.def("announcing_helps", [](ClusterHandle& cluster) {
    return (**cluster.Open()).AnnouncingHelps();
  });
}

}  // namespace paramo::python
