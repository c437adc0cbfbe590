#include "client/python/lookups.h"

#include <pthread.h>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <cstring>
#include <span>
#include <string_view>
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

// The share of changed rows among so many has a standard error below 0.09.
constexpr size_t kSampledRows = 32;

// Returns the hashes of evenly spaced rows.
std::vector<size_t> SampleRows(const PullPart& part) {
  const size_t rows = part.keys.size();
  std::vector<size_t> hashes(std::min(rows, kSampledRows));
  for (size_t i = 0; i < hashes.size(); ++i) {
    const size_t bytes = part.rows.size_bytes() / rows;
    const char* row = reinterpret_cast<const char*>(part.rows.data()) +
                      i * rows / hashes.size() * bytes;
    hashes[i] = std::hash<std::string_view>()({row, bytes});
  }
  return hashes;
}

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
  void PullEarly(Cluster& cluster, std::vector<size_t> chosen) {
    early_tables = std::move(chosen);
    rows = std::make_shared<RowBuffer>(floats);
    std::vector<PullPart> all = Parts();
    std::vector<PullPart> parts;
    parts.reserve(early_tables.size());
    for (size_t i : early_tables) parts.push_back(all[i].Recording(versions));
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
  std::vector<size_t> early_tables;
  // For each of those, SampleRows before the latest pull if that is a refresh.
  std::vector<std::vector<size_t>> samples;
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

void Lookups::PullEarly(ClusterHandle& cluster, const py::list& indices) {
  std::vector<size_t> chosen;
  for (const py::handle index : indices) {
    if (chosen.emplace_back(index.cast<size_t>()) >= state_->tables.size()) {
      throw py::index_error("there is no such table in these lookups");
    }
  }
  Start(cluster, /*on_thread=*/true, [chosen](State& state, Cluster& open) {
    state.PullEarly(open, chosen);
  });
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
  std::vector<PullPart> own = state.Parts();
  state.samples.clear();
  for (size_t i = 0; has_rows && i < state.early_tables.size(); ++i) {
    PullPart& part = own[state.early_tables[i]];
    state.samples.push_back(SampleRows(part.Refreshing(state.versions)));
  }
  for (PullPart& part : own) parts.push_back(std::move(part));
  return state.rows;
}

py::list Lookups::Refetched() {
  const State& state = Planned();
  const std::vector<PullPart> parts = state.Parts();
  py::list shares;
  for (size_t i = 0; i < state.samples.size(); ++i) {
    const std::vector<size_t> now = SampleRows(parts[state.early_tables[i]]);
    double changed = 0;
    for (size_t row = 0; row < now.size(); ++row) {
      changed += now[row] != state.samples[i][row] ? 1 : 0;
    }
    shares.append(now.empty() ? 0 : changed / static_cast<double>(now.size()));
  }
  return shares;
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
      .def("refetched", &Lookups::Refetched)
      .def("layout", &Lookups::Layout)
      .def("inverse", &Lookups::Inverse);
  module.def("announce", &Announce);
  module.def("announcing_helps", [](ClusterHandle& cluster) {
    return (**cluster.Open()).AnnouncingHelps();
  });
}

}  // namespace paramo::python
