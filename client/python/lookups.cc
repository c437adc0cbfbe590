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
    parts.reserve(plans.size());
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
  std::vector<std::vector<uint64_t>> ids;  // by table
  std::vector<KeyPlan> plans;
  size_t floats = 0;
  std::shared_ptr<RowBuffer> rows;  // of the latest pull
  RowVersions versions;             // of the early pull
  std::future<bool> early;          // whether it succeeded
  std::vector<size_t> early_tables;
  // For each of those, SampleRows before the latest pull if that is a refresh.
  std::vector<std::vector<size_t>> samples;
};

Lookups::Lookups(ClusterHandle& cluster, const py::list& wanted, bool on_thread,
                 uint32_t keep)
    : state_(std::make_shared<State>()) {
  numbers_.reserve(wanted.size());
  members_.reserve(wanted.size());
  const auto add = [&](TableKey key, const Table& table, size_t number,
                       const auto& append) {
    const auto [found, is_new] = numbers_.try_emplace(key, members_.size());
    if (is_new) {
      members_.emplace_back();
      state_->tables.push_back(table);
      state_->ids.emplace_back();
    }
    std::vector<uint64_t>& ids = state_->ids[found->second];
    const size_t first = ids.size();
    append(ids);
    if (ids.size() >> 32 != 0) throw py::value_error("more than 2^32 keys");
    members_[found->second].offers.push_back(
        {number, first, ids.size() - first});
  };
  for (size_t i = 0; i < wanted.size(); ++i) {
    const py::object item = wanted[i];
    if (py::isinstance<py::tuple>(item)) {
      const auto parts = py::reinterpret_borrow<py::tuple>(item);
      add(KeyOfTable(parts[1].cast<uint64_t>(), parts[0]),
          parts[0].cast<const Table&>(), i,
          [&](std::vector<uint64_t>& ids) { AppendIntegers(parts[2], ids); });
    } else {
      const auto& call = item.cast<const TableCall&>();
      add(call.key, call.table, i, [&](std::vector<uint64_t>& ids) {
        ids.insert(ids.end(), call.ids.begin(), call.ids.end());
      });
    }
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

const std::vector<Lookups::Member>& Lookups::Pulled() {
  if (members_.empty() || members_[0].planned != nullptr) return members_;
  const State& state = Planned();
  if (state.rows == nullptr) throw py::value_error("no pull has started");
  const std::vector<PullPart> parts = state.Parts();
  for (size_t i = 0; i < members_.size(); ++i) {
    members_[i].planned = std::make_shared<PlannedRows>(PlannedRows{
        state.tables[i], state.plans[i], parts[i].rows, state.rows});
  }
  return members_;
}

py::list Lookups::Serve(const py::list& calls) {
  Pulled();
  py::list numbers;
  for (const py::handle item : calls) {
    auto& call = item.cast<TableCall&>();
    const Offer* taken = nullptr;
    if (const auto found = numbers_.find(call.key); found != numbers_.end()) {
      Member& member = members_[found->second];
      const uint64_t* ids = state_->ids[found->second].data();
      // In turn, so that each of several equal calls takes its own offer.
      for (size_t i = 0; i < member.offers.size() && taken == nullptr; ++i) {
        const size_t index = (member.next + i) % member.offers.size();
        const Offer& offer = member.offers[index];
        const uint64_t* own = ids + offer.first;
        if (!std::equal(own, own + offer.count, call.ids.begin(),
                        call.ids.end())) {
          continue;
        }
        taken = &offer;
        member.next = index + 1;
        call.pulled = member.planned;
        call.first = offer.first;
      }
    }
    numbers.append(taken == nullptr ? -1 : static_cast<int64_t>(taken->number));
  }
  return numbers;
}

py::list Lookups::FindOtherRows(const py::list& rows) {
  py::list tables;
  std::vector<float> expected;
  for (const py::handle handle : rows) {
    const auto item = handle.cast<py::tuple>();
    const PlannedRows& own = *Pulled().at(item[0].cast<size_t>()).planned;
    const std::span<const uint64_t> keys = own.plan.keys();
    const auto found = std::ranges::find(keys, KeyOfInteger(item[1]));
    if (found == keys.end()) continue;
    expected.clear();
    AppendFloats(item[2], expected);
    const size_t dim = own.table.dim();
    const auto row = own.rows.subspan((found - keys.begin()) * dim, dim);
    if (!std::ranges::equal(row, expected)) tables.append(item[0]);
  }
  return tables;
}

py::bytearray Lookups::Keys(size_t table) {
  return BytesOf(Planned().plans.at(table).keys());
}

py::tuple Lookups::Rows(size_t table) {
  const PlannedRows& own = *Pulled().at(table).planned;
  auto buffer = std::static_pointer_cast<RowBuffer>(own.memory);
  const auto first = own.rows.data() - buffer->floats.data();
  return py::make_tuple(buffer, first, own.rows.size());
}

void BindLookups(py::module_& module) {
  py::class_<Lookups::RowBuffer, std::shared_ptr<Lookups::RowBuffer>>(
      module, "RowBuffer", py::buffer_protocol())
      .def_buffer([](Lookups::RowBuffer& rows) {
        return py::buffer_info(rows.floats.data(),
                               static_cast<py::ssize_t>(rows.floats.size()));
      });
  py::class_<Lookups>(module, "Lookups")
      .def(py::init<ClusterHandle&, const py::list&, bool, uint32_t>())
      .def("pull_early", &Lookups::PullEarly)
      .def("refetched", &Lookups::Refetched)
      .def("serve", &Lookups::Serve)
      .def("find_other_rows", &Lookups::FindOtherRows)
      .def("keys", &Lookups::Keys)
      .def("rows", &Lookups::Rows);
  module.def("announce", &Announce);
  module.def("announcing_helps", [](ClusterHandle& cluster) {
    return (**cluster.Open()).AnnouncingHelps();
  });
}

}  // namespace paramo::python
