#include "client/python/lookups.h"

#include <algorithm>
#include <bit>
#include <chrono>
#include <cstdint>
#include <span>
#include <utility>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/wait.h"
#include "paramo/key_plan.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// A step waits so long for an early pull, and then pulls all rows itself. It is
// the longest time for which Ctrl-C may go unnoticed.
constexpr std::chrono::milliseconds kEarlyPullWait{100};

constexpr size_t kLineFloats = 16;

// Returns a checksum for each of some evenly spaced rows of `dim` floats.
Lookups::RowSamples SampleRows(std::span<const float> floats, size_t dim) {
  const size_t rows = floats.size() / dim;
  Lookups::RowSamples sums;
  sums.resize(std::min(rows, sums.capacity()));
  for (size_t i = 0; i < sums.size(); ++i) {
    uint32_t sum = 0;
    for (const float value :
         floats.subspan(i * rows / sums.size() * dim, dim)) {
      sum += std::bit_cast<uint32_t>(value);
    }
    sums[i] = sum;
  }
  return sums;
}

std::unique_ptr<Lookups> PlanCalls(ClusterHandle& cluster,
                                   const py::list& calls) {
  auto lookups = std::make_unique<Lookups>(calls.size());
  for (size_t i = 0; i < calls.size(); ++i) {
    const py::object item = calls[i];
    const auto& call = item.cast<const TableCall&>();
    lookups->Add(call.key, call.table, i, [&](std::vector<uint64_t>& ids) {
      ids.append_range(call.ids);
      return true;
    });
  }
  lookups->Plan(cluster, /*on_thread=*/false, /*keep=*/0);
  return lookups;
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
  void PullEarly(Cluster& cluster, std::span<const size_t> chosen) {
    rows = std::make_shared<RowBuffer>(floats);
    std::vector<PullPart> all = Parts();
    std::vector<PullPart> parts;
    parts.reserve(chosen.size());
    for (size_t i : chosen) parts.push_back(all[i].Recording(versions));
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
};

Lookups::Lookups(size_t expected) : state_(std::make_shared<State>()) {
  numbers_.reserve(expected);
  members_.reserve(expected);
  state_->tables.reserve(expected);
  state_->ids.reserve(expected);
}

void Lookups::Add(TableKey key, const Table& table, size_t number,
                  absl::FunctionRef<bool(std::vector<uint64_t>&)> append) {
  const auto [found, is_new] = numbers_.try_emplace(key, members_.size());
  if (is_new) {
    members_.emplace_back().owner = key.first;
    state_->tables.push_back(table);
    state_->ids.emplace_back();
  }
  std::vector<uint64_t>& ids = state_->ids[found->second];
  const size_t first = ids.size();
  if (!append(ids)) return;
  if (ids.size() >> 32 != 0) throw py::value_error("more than 2^32 keys");
  members_[found->second].offers.push_back({number, first, ids.size() - first});
  has_offers_ = true;
}

void Lookups::Plan(ClusterHandle& cluster, bool on_thread, uint32_t keep) {
  auto plan = [state = state_, use = cluster.Open(),
               keep = has_offers_ ? keep : 0] {
    state->Plan();
    if (keep > 0) state->Announce(**use, keep);
  };
  if (on_thread && has_offers_) {
    planned_ = cluster.planner().Run(std::move(plan));
  } else {
    const py::gil_scoped_release released;
    plan();
  }
}

void Lookups::PullEarly(ClusterHandle& cluster,
                        absl::FunctionRef<bool(uint64_t)> is_wanted) {
  early_tables_.clear();
  for (size_t i = 0; i < members_.size(); ++i) {
    if (HasLookup(i) && is_wanted(members_[i].owner))
      early_tables_.push_back(i);
  }
  if (early_tables_.empty()) return;
  auto pull = [state = state_, use = cluster.Open(), before = planned_,
               chosen = early_tables_] {
    if (before.valid()) before.get();  // passes an error on
    state->PullEarly(**use, chosen);
  };
  planned_ = cluster.planner().Run(std::move(pull));
}

Lookups::State& Lookups::Planned() {
  if (!planned_.valid()) return *state_;
  if (!IsReady(planned_)) {
    const py::gil_scoped_release released;
    planned_.wait();
  }
  planned_.get();
  return *state_;
}

bool Lookups::HasLookup(size_t table) const {
  return !members_.at(table).offers.empty();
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
  samples_.clear();
  for (size_t i = 0; has_rows && i < early_tables_.size(); ++i) {
    const size_t table = early_tables_[i];
    own[table].Refreshing(state.versions);
    samples_.push_back(SampleRows(own[table].rows, state.tables[table].dim()));
  }
  for (PullPart& part : own) parts.push_back(std::move(part));
  return state.rows;
}

void Lookups::ReportRefetched(
    bool has_arrived, absl::FunctionRef<void(uint64_t, double)> report) {
  for (size_t i = 0; i < early_tables_.size(); ++i) {
    double share = 1;
    if (has_arrived && !samples_.empty()) {
      const PlannedRows& own = *Pulled()[early_tables_[i]].planned;
      const RowSamples now = SampleRows(own.rows, own.table.dim());
      double changed = 0;
      for (size_t row = 0; row < now.size(); ++row) {
        changed += now[row] != samples_[i][row] ? 1 : 0;
      }
      share = now.empty() ? 0 : changed / static_cast<double>(now.size());
    }
    report(members_[early_tables_[i]].owner, share);
  }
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
      .def(py::init(&PlanCalls))
      .def("has_lookup", &Lookups::HasLookup)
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
