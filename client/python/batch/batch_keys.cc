#include "client/python/batch/batch_keys.h"

#include <algorithm>
#include <bit>
#include <chrono>
#include <numeric>
#include <stdexcept>

#include "client/core/calls/planned_keys.h"
#include "client/python/batch/key_plans.h"
#include "client/python/bind.h"
#include "client/python/callbacks.h"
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
BatchKeys::RowSamples SampleRows(std::span<const float> floats, size_t dim) {
  const size_t rows = floats.size() / dim;
  BatchKeys::RowSamples sums;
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

}  // namespace

TableKey KeyOfTable(const py::tuple& input) {
  const py::object table = input[0];
  return {input[1].cast<uint64_t>(), reinterpret_cast<uintptr_t>(table.ptr())};
}

uint64_t KeyOfInteger(py::handle number) {
  const uint64_t key = PyLong_AsUnsignedLongLongMask(number.ptr());
  if (PyErr_Occurred() != nullptr) throw py::error_already_set();
  return key;
}

std::shared_ptr<void> KeepAlive(py::object object) {
  const auto release = [](PyObject* held) {
    if (PyGILState_Check() != 0) return Py_DecRef(held);
    PostCallback([held] { Py_DecRef(held); });
  };
  return std::shared_ptr<PyObject>(object.release().ptr(), release);
}

// Shared by the batch, by pulls in flight and by Python's views of it.
struct BatchKeys::RowBuffer {
  explicit RowBuffer(size_t count) : memory(new float[count + kLineFloats]) {
    const size_t at = reinterpret_cast<uintptr_t>(memory.get()) / sizeof(float);
    floats = {memory.get() + kLineFloats - at % kLineFloats, count};
  }
  RowBuffer(const py::object& given, size_t count)
      : tensor(KeepAlive(given)),
        floats(AddressOf<float>(given.attr("data_ptr")()), count) {}

  // One of these two has the memory.
  std::unique_ptr<float[]> memory;
  std::shared_ptr<void> tensor;
  std::span<float> floats;  // aligned to a cache line
};

struct BatchKeys::State {
  void Plan(const Ids& ids, bool are_keys) {
    planned.resize(ids.size() + 1);
    plans.reserve(ids.size());
    unrouted.reserve(tables.empty() ? ids.size() : 0);
    for (size_t i = 0; i < ids.size(); ++i) {
      Planned& own = planned[i];
      if (tables.empty()) {
        const client::PlannedKeys& plan = unrouted.emplace_back(
            client::PlanKeys(ids[i], client::SplitKeys(0, ids[i], 1)));
        own.keys = plan.keys;
        own.inverse = plan.inverse;
      } else {
        const KeyPlan& plan = plans.emplace_back(tables[i], ids[i]);
        own.keys = plan.keys();
        own.inverse = plan.inverse();
      }
      if (are_keys && !std::ranges::equal(own.keys, ids[i])) {
        throw std::logic_error("the GPU has not sorted the keys of a batch");
      }
      planned[i + 1].first_row = own.first_row + own.keys.size();
      planned[i + 1].first_float = own.first_float + own.keys.size() * dims[i];
    }
  }

  size_t floats() const { return planned.back().first_float; }

  std::span<float> RowsOf(size_t member) const {
    const size_t first = planned.at(member).first_float;
    return rows->floats.subspan(first, planned[member + 1].first_float - first);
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
  void PullEarly(Cluster& cluster, std::span<const size_t> chosen,
                 std::shared_ptr<RowBuffer> offered) {
    const bool fits = offered != nullptr && offered->floats.size() >= floats();
    rows = fits ? std::move(offered) : std::make_shared<RowBuffer>(floats());
    std::vector<PullPart> parts;
    parts.reserve(chosen.size());
    for (size_t i : chosen) {
      parts.emplace_back(plans[i], RowsOf(i)).Recording(versions);
    }
    auto done = std::make_shared<std::promise<bool>>();
    early = done->get_future();
    cluster.PullAsync(parts, {}).then(
        [done, kept = rows](const Status& status) {
          done->set_value(status.ok());
        });
  }

  // By member. Either all members have a table and a plan, or none.
  std::vector<size_t> dims;
  std::vector<Table> tables;
  std::vector<KeyPlan> plans;
  std::vector<client::PlannedKeys> unrouted;
  std::vector<Planned> planned;
  std::shared_ptr<RowBuffer> rows;  // of the latest pull
  RowVersions versions;             // of the early pull
  std::future<bool> early;          // whether it succeeded
};

BatchKeys::BatchKeys(const py::list& inputs, py::object allocate)
    : inputs_(inputs.size()),
      allocate_(std::move(allocate)),
      state_(std::make_shared<State>()) {
  std::vector<std::pair<size_t, size_t>> by_width(inputs.size());
  for (size_t i = 0; i < inputs.size(); ++i) {
    by_width[i] = {inputs[i].cast<py::tuple>()[2].cast<size_t>(), i};
  }
  std::ranges::sort(by_width);
  numbers_.reserve(inputs.size());
  for (const auto [dim, i] : by_width) {
    const auto given = inputs[i].cast<py::tuple>();
    const TableKey key = KeyOfTable(given);
    const auto [found, is_new] = numbers_.try_emplace(key, members_.size());
    if (is_new) {
      Member& member = members_.emplace_back(key, std::nullopt, dim, i);
      state_->dims.push_back(dim);
      if (!given[0].is_none()) {
        member.table = state_->tables.emplace_back(given[0].cast<Table&>());
      }
    }
    inputs_[i].member = found->second;
    inputs_[i].array = given.size() > 3 ? given[3].cast<size_t>() : i;
    if (given.size() <= 4) continue;
    inputs_[i].range = {.axis = given[4].cast<int>(),
                        .start = given[5].cast<Py_ssize_t>(),
                        .width = given[6].cast<Py_ssize_t>()};
  }
}

void BatchKeys::SetCount(size_t input, size_t count) {
  Member& member = members_[inputs_[input].member];
  inputs_[input].exists = true;
  inputs_[input].first = member.count;
  inputs_[input].count = count;
  member.inputs.push_back(input);
  member.count += count;
  if (member.count >> 32 != 0) throw py::value_error("more than 2^32 keys");
}

void BatchKeys::Plan(ClusterHandle* cluster, GetIds get_ids,
                     const PlanOptions& options) {
  const bool has_inputs = std::ranges::any_of(inputs_, &Input::exists);
  auto plan = [state = state_, get_ids = std::move(get_ids),
               use = cluster == nullptr ? nullptr : cluster->Open(),
               are_keys = options.are_keys,
               keep = has_inputs ? options.keep : 0] mutable {
    state->Plan(get_ids(), are_keys);
    if (keep > 0) state->Announce(**use, keep);
  };
  if (options.on_thread && has_inputs) {
    planning_ = cluster->planner().Run(std::move(plan));
  } else {
    const py::gil_scoped_release released;
    plan();
  }
}

BatchKeys::State& BatchKeys::AwaitState() {
  if (!planning_.valid()) return *state_;
  if (!IsReady(planning_)) {
    const py::gil_scoped_release released;
    planning_.wait();
  }
  planning_.get();
  return *state_;
}

const std::vector<BatchKeys::Planned>& BatchKeys::planned() {
  return AwaitState().planned;
}

std::optional<size_t> BatchKeys::Offer(
    TableKey key, absl::FunctionRef<bool(size_t)> accepts) {
  const auto found = numbers_.find(key);
  if (found == numbers_.end()) return std::nullopt;
  Member& member = members_[found->second];
  for (size_t i = 0; i < member.inputs.size(); ++i) {
    const size_t index = (member.next + i) % member.inputs.size();
    if (!accepts(member.inputs[index])) continue;
    member.next = index + 1;
    return member.inputs[index];
  }
  return std::nullopt;
}

std::shared_ptr<BatchKeys::RowBuffer> BatchKeys::NewRows(size_t floats) const {
  if (allocate_.is_none()) return std::make_shared<RowBuffer>(floats);
  return std::make_shared<RowBuffer>(allocate_(floats), floats);
}

void BatchKeys::PullEarly(ClusterHandle& cluster, size_t floats_guess,
                          absl::FunctionRef<bool(uint64_t)> is_wanted) {
  early_members_.clear();
  for (size_t i = 0; i < members_.size(); ++i) {
    if (!members_[i].inputs.empty() && is_wanted(members_[i].key.first)) {
      early_members_.push_back(i);
    }
  }
  if (early_members_.empty()) return;
  auto offered = allocate_.is_none() ? nullptr : NewRows(floats_guess);
  auto pull = [state = state_, use = cluster.Open(), before = planning_,
               chosen = early_members_, offered = std::move(offered)] {
    if (before.valid()) before.get();  // passes an error on
    state->PullEarly(**use, chosen, offered);
  };
  planning_ = cluster.planner().Run(std::move(pull));
}

std::shared_ptr<void> BatchKeys::AddParts(std::vector<PullPart>& parts) {
  State& state = AwaitState();
  bool has_rows = false;
  if (std::future<bool> early = std::move(state.early); early.valid()) {
    const py::gil_scoped_release released;
    has_rows = early.wait_for(kEarlyPullWait) == std::future_status::ready &&
               early.get();
  }
  // An unfinished pull keeps its own buffer.
  if (!has_rows) state.rows = NewRows(state.floats());
  const size_t first = parts.size();
  for (size_t i = 0; i < state.plans.size(); ++i) {
    parts.emplace_back(state.plans[i], state.RowsOf(i));
  }
  samples_.clear();
  for (size_t i = 0; has_rows && i < early_members_.size(); ++i) {
    const size_t member = early_members_[i];
    parts[first + member].Refreshing(state.versions);
    samples_.push_back(SampleRows(state.RowsOf(member), state.dims[member]));
  }
  return state.rows;
}

py::tuple BatchKeys::Rows() const {
  const std::shared_ptr<RowBuffer>& rows = state_->rows;
  if (rows == nullptr) throw py::value_error("no pull has started");
  auto* tensor = static_cast<PyObject*>(rows->tensor.get());
  return py::make_tuple(rows, state_->floats(),
                        py::handle(tensor == nullptr ? Py_None : tensor));
}

void BatchKeys::NoteArrival() {
  if (state_->rows == nullptr) return;
  for (size_t i = 0; i < samples_.size(); ++i) {
    const size_t member = early_members_[i];
    const RowSamples now =
        SampleRows(state_->RowsOf(member), state_->dims[member]);
    double changed = 0;
    for (size_t row = 0; row < now.size(); ++row) {
      changed += now[row] != samples_[i][row] ? 1 : 0;
    }
    refetched_.push_back(changed / std::max<double>(now.size(), 1));
  }
  arrived_floats_ = state_->floats();
  state_->rows = nullptr;
}

void BatchKeys::ReportRefetched(
    absl::FunctionRef<void(uint64_t, double)> report) const {
  for (size_t i = 0; i < early_members_.size(); ++i) {
    report(members_[early_members_[i]].key.first,
           refetched_.empty() ? 1 : refetched_[i]);
  }
}

py::list BatchKeys::FindOtherRows(const py::list& rows) {
  const State& state = AwaitState();
  if (state.rows == nullptr) throw py::value_error("no pull has started");
  py::list members;
  std::vector<float> expected;
  for (const py::handle handle : rows) {
    const auto item = handle.cast<py::tuple>();
    const auto member = item[0].cast<size_t>();
    const size_t dim = state.dims.at(member);
    const std::span<const uint64_t> keys = state.planned[member].keys;
    const auto found = std::ranges::find(keys, KeyOfInteger(item[1]));
    if (found == keys.end()) continue;
    expected.clear();
    AppendFloats(item[2], expected);
    const auto row =
        state.RowsOf(member).subspan((found - keys.begin()) * dim, dim);
    if (!std::ranges::equal(row, expected)) members.append(member);
  }
  return members;
}

py::list BatchKeys::Firsts() const {
  py::list firsts;
  for (const Member& member : members_) firsts.append(member.first_input);
  return firsts;
}

py::list BatchKeys::Keys() {
  py::list keys;
  for (size_t i = 0; i < members_.size(); ++i) {
    keys.append(BytesOf(planned()[i].keys));
  }
  return keys;
}

py::list BatchKeys::FloatBounds() {
  py::list bounds;
  for (const Planned& own : planned()) bounds.append(own.first_float);
  return bounds;
}

py::list BatchKeys::Highest() {
  std::vector<uint64_t> highest(members_.size());
  for (size_t i = 0; i < members_.size(); ++i) {
    highest[i] = FindHighest(planned()[i].keys);
  }
  py::list by_input;
  for (const Input& input : inputs_) by_input.append(highest[input.member]);
  return by_input;
}

py::object BatchKeys::Cover(const py::list& inputs, const py::list& counts) {
  std::vector<size_t> taken(members_.size());
  std::vector<size_t> first_calls(members_.size());
  for (size_t i = 0; i < inputs.size(); ++i) {
    const auto index = inputs[i].cast<size_t>();
    const Input& input = inputs_.at(index);
    const Member& member = members_[input.member];
    const size_t turn = taken[input.member]++;
    if (turn >= member.inputs.size() || member.inputs[turn] != index ||
        input.count != counts[i].cast<size_t>()) {
      return py::none();
    }
    if (turn == 0) first_calls[input.member] = i;
  }
  const State& state = AwaitState();
  KeyPlans plans;
  py::list firsts;
  for (size_t i = 0; i < members_.size(); ++i) {
    if (taken[i] == 0) continue;
    if (taken[i] < members_[i].inputs.size()) return py::none();
    plans.Add({state.tables.at(i), state.plans[i], members_[i].key.first});
    firsts.append(first_calls[i]);
  }
  const size_t rows = plans.bounds().back();
  return py::make_tuple(std::move(plans), firsts, rows);
}

void BindBatchKeys(py::module_& module) {
  py::class_<BatchKeys::RowBuffer, std::shared_ptr<BatchKeys::RowBuffer>>(
      module, "RowBuffer", py::buffer_protocol())
      .def_buffer([](BatchKeys::RowBuffer& rows) {
        return py::buffer_info(rows.floats.data(),
                               static_cast<py::ssize_t>(rows.floats.size()));
      });
  py::class_<BatchKeys>(module, "BatchKeys")
      .def("firsts", &BatchKeys::Firsts)
      .def("has_input", &BatchKeys::HasInput)
      .def("keys", &BatchKeys::Keys)
      .def("float_bounds", &BatchKeys::FloatBounds)
      .def("highest", &BatchKeys::Highest)
      .def("rows", &BatchKeys::Rows)
      .def("find_other_rows", &BatchKeys::FindOtherRows)
      .def("note_arrival", &BatchKeys::NoteArrival)
      .def("cover", &BatchKeys::Cover);
}

}  // namespace paramo::python
