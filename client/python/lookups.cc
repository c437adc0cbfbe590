#include "client/python/lookups.h"

#include <pthread.h>

#include <chrono>
#include <cstdint>
#include <cstring>
#include <span>
#include <thread>
#include <utility>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "paramo/key_plan.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// A step waits so long for an early pull, and then pulls all rows itself. It is
// the longest time for which Ctrl-C may go unnoticed.
constexpr std::chrono::milliseconds kEarlyPullWait{100};

constexpr size_t kLineFloats = 16;

// Returns the concatenation of a span of each plan.
template <typename T>
py::bytearray Concatenated(const std::vector<KeyPlan>& plans,
                           std::span<const T> (KeyPlan::*member)() const) {
  size_t bytes = 0;
  for (const KeyPlan& plan : plans) bytes += (plan.*member)().size_bytes();
  py::bytearray result(nullptr, bytes);
  char* out = PyByteArray_AS_STRING(result.ptr());
  for (const KeyPlan& plan : plans) {
    const std::span<const T> items = (plan.*member)();
    if (!items.empty()) std::memcpy(out, items.data(), items.size_bytes());
    out += items.size_bytes();
  }
  return result;
}

void Announce(ClusterHandle& cluster, const py::list& tables,
              const py::list& keys, uint32_t keep) {
  const auto use = cluster.Open();
  Borrowed memory;
  std::vector<AnnouncedKeys> parts;
  for (size_t i = 0; i < tables.size(); ++i) {
    parts.push_back({tables[i].cast<const Table&>(), memory.Keys(keys[i])});
  }
  const py::gil_scoped_release released;
  (**use).Announce(parts, keep);
}

}  // namespace

// Shared by the lookups, by pulls in flight and by Python's views of it.
struct Lookups::RowBuffer {
  explicit RowBuffer(size_t count) : memory(new float[count + kLineFloats]) {
    const size_t at = reinterpret_cast<uintptr_t>(memory.get()) / sizeof(float);
    floats = {memory.get() + kLineFloats - at % kLineFloats, count};
  }

  std::unique_ptr<float[]> memory;
  std::span<float> floats;  // aligned to a cache line
};

struct Lookups::State {
  void Plan() {
    for (size_t i = 0; i < tables.size(); ++i) {
      floats += plans.emplace_back(tables[i], ids[i]).keys().size() *
                tables[i].info().spec.dim;
    }
    ids.clear();
  }

  std::vector<PullPart> Parts() const {
    std::vector<PullPart> parts;
    size_t at = 0;
    for (size_t i = 0; i < plans.size(); ++i) {
      const size_t count = plans[i].keys().size() * tables[i].info().spec.dim;
      parts.emplace_back(plans[i], rows->floats.subspan(at, count));
      at += count;
    }
    return parts;
  }

  void Announce(Cluster& cluster, uint32_t keep) const {
    std::vector<AnnouncedKeys> parts;
    for (size_t i = 0; i < plans.size(); ++i) {
      parts.push_back({tables[i], plans[i].keys()});
    }
    cluster.Announce(parts, keep);
  }

  // Outside the job, so that it waits for no round.
  void PullEarly(Cluster& cluster) {
    rows = std::make_shared<RowBuffer>(floats);
    std::vector<PullPart> parts = Parts();
    for (PullPart& part : parts) part.Recording(versions);
    auto done = std::make_shared<std::promise<bool>>();
    early = done->get_future();
    cluster.PullAsync(parts, {}).then(
        [done, kept = rows](const Status& status) {
          done->set_value(status.ok());
        });
  }

  std::vector<Table> tables;
  std::vector<std::vector<uint64_t>> ids;  // until they are planned
  std::vector<KeyPlan> plans;
  size_t floats = 0;
  std::shared_ptr<RowBuffer> rows;  // of the latest pull
  RowVersions versions;             // of the early pull
  std::future<bool> early;          // whether it succeeded
};

Lookups::Lookups(ClusterHandle& cluster, const py::list& tables,
                 const py::list& ids, bool on_thread, uint32_t keep)
    : state_(std::make_shared<State>()) {
  Borrowed memory;
  for (size_t i = 0; i < tables.size(); ++i) {
    const std::span<const int64_t> keys = memory.Integers(ids[i]);
    if (keys.size() >> 32 != 0) throw py::value_error("more than 2^32 keys");
    state_->tables.push_back(tables[i].cast<const Table&>());
    state_->ids.emplace_back(keys.begin(), keys.end());
  }
  Start(cluster, on_thread, [keep](State& state, Cluster& open) {
    state.Plan();
    if (keep > 0) state.Announce(open, keep);
  });
}

void Lookups::PullEarly(ClusterHandle& cluster) {
  Start(cluster, /*on_thread=*/true, &State::PullEarly);
}

void Lookups::Start(ClusterHandle& cluster, bool on_thread,
                    std::function<void(State&, Cluster&)> work) {
  std::packaged_task<void()> plan([state = state_, use = cluster.Open(),
                                   before = planned_,
                                   work = std::move(work)]() mutable {
    // The future keeps this function, but must not keep the cluster open.
    const auto open = std::move(use);
    if (before.valid()) before.get();
    work(*state, **open);
  });
  planned_ = plan.get_future();
  if (on_thread) {
    std::thread([plan = std::move(plan)]() mutable {
      pthread_setname_np(pthread_self(), "planner");
      plan();
    }).detach();
  } else {
    const py::gil_scoped_release released;
    plan();
  }
}

Lookups::State& Lookups::Planned() {
  const py::gil_scoped_release released;
  planned_.get();
  return *state_;
}

std::shared_ptr<void> Lookups::AddParts(std::vector<PullPart>& parts) {
  State& state = Planned();
  bool has_rows = false;
  if (std::future<bool> early = std::move(state.early); early.valid()) {
    const py::gil_scoped_release released;
    has_rows = early.wait_for(kEarlyPullWait) == std::future_status::ready &&
               early.get();
  }
  // An unfinished pull keeps its own buffer.
  if (!has_rows) state.rows = std::make_shared<RowBuffer>(state.floats);
  for (PullPart& part : state.Parts()) {
    if (has_rows) part.Refreshing(state.versions);
    parts.push_back(std::move(part));
  }
  return state.rows;
}

py::tuple Lookups::Layout() {
  const State& state = Planned();
  py::list plans;
  for (const KeyPlan& plan : state.plans) {
    plans.append(py::make_tuple(plan, plan.keys().size()));
  }
  return py::make_tuple(plans, Concatenated(state.plans, &KeyPlan::keys),
                        state.rows);
}

py::bytearray Lookups::Inverse() {
  return Concatenated(Planned().plans, &KeyPlan::inverse);
}

void BindLookups(py::module_& module) {
  const py::class_<KeyPlan> opaque(module, "KeyPlan");
  py::class_<Lookups::RowBuffer, std::shared_ptr<Lookups::RowBuffer>>(
      module, "RowBuffer", py::buffer_protocol())
      .def_buffer([](Lookups::RowBuffer& rows) {
        return py::buffer_info(rows.floats.data(),
                               static_cast<py::ssize_t>(rows.floats.size()));
      });
  py::class_<Lookups>(module, "Lookups")
      .def(py::init<ClusterHandle&, const py::list&, const py::list&, bool,
                    uint32_t>())
      .def("pull_early", &Lookups::PullEarly)
      .def("layout", &Lookups::Layout)
      .def("inverse", &Lookups::Inverse);
  module.def("announce", &Announce);
  module.def("announcing_helps", [](ClusterHandle& cluster) {
    return (**cluster.Open()).AnnouncingHelps();
  });
}

}  // namespace paramo::python
