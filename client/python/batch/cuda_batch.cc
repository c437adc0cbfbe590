// CudaBatch: a table batch whose ids stay on an NVIDIA GPU. Arguments and
// results are described in paramo/_core.pyi.
#include <pybind11/pybind11.h>

#include <algorithm>
#include <cstdint>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "client/python/batch/batch_keys.h"
#include "client/python/batch/cuda_call.h"
#include "client/python/batch/cuda_queue.h"
#include "client/python/bind.h"
#include "client/python/buffer.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Where the kernels write the distinct keys, in pinned memory.
struct PinnedKeys {
  std::shared_ptr<void> memory;
  std::span<uint64_t> ends;  // see kernel::ListKeys
  uint64_t* keys = nullptr;
  // Last, so that it is destroyed before the memory.
  std::unique_ptr<CudaQueue::Event> written;
};

// The calls of one launch, in the order of their items.
class CallLaunch {
 public:
  void Add(kernel::Call call, size_t items) {
    if (items == 0) return;
    call.first_item = std::exchange(items_, items_ + items);
    calls_.push_back(call);
  }

  template <typename Kernel>
  void Run(const CudaQueue& queue, const kernel::Plan& plan) const {
    py::list kept;
    const kernel::Call* calls = queue.Upload<kernel::Call>(calls_, kept);
    queue.Launch(items_, Kernel{{calls, calls_.size(), plan}});
  }

 private:
  std::vector<kernel::Call> calls_;
  size_t items_ = 0;
};

// The positions of the ids ascend by member, and so do the sorted ones.
// Threads: Pair one at a time, and the rest any; all with the GIL.
class CudaBatch : public BatchKeys {
 public:
  CudaBatch(ClusterHandle* cluster, const py::list& given,
            const py::list& arrays, const py::object& allocate, bool on_thread,
            uint32_t keep, const CudaQueue& queue)
      : BatchKeys(given, allocate), views_(given.size()) {
    if (members().size() > kernel::kMembersMax) {
      throw py::value_error("more than 2^20 tables");
    }
    const uint32_t shards =
        cluster == nullptr ? 1 : (*cluster->Open())->shard_count();
    const std::vector<kernel::IdRange> ranges = ListRanges(arrays, shards);
    const size_t count = begins_.back();
    auto pinned = std::make_unique<PinnedKeys>();
    const py::object tensor = allocate(2 * (members().size() + count));
    pinned->memory = KeepAlive(tensor);
    pinned->ends = {AddressOf<uint64_t>(tensor.attr("data_ptr")()),
                    members().size()};
    pinned->keys = pinned->ends.data() + members().size();
    std::ranges::fill(pinned->ends, 0);
    if (count > 0) {
      Sort(queue, ranges, *pinned);
      pinned->written = std::make_unique<CudaQueue::Event>(queue, on_thread);
    }
    Plan(cluster, [pinned = std::move(pinned)] { return AwaitKeys(*pinned); },
         {.on_thread = on_thread, .keep = keep, .are_keys = true});
  }

  const py::list& memory() const { return memory_; }

  py::tuple Pair(const py::list& calls, const py::list& origins) {
    py::list found;
    bool are_views = true;
    for (size_t i = 0; i < calls.size(); ++i) {
      const auto call = calls[i].cast<py::tuple>();
      const size_t count = KernelCallOf(call).count;
      const auto origin = IdViewOf(origins[i], std::nullopt);
      const auto fits = [&](size_t at) { return inputs()[at].count == count; };
      auto taken = Offer(KeyOfTable(call), [&](size_t at) {
        return fits(at) && origin == views_[at];
      });
      if (!taken.has_value()) {
        taken = Offer(KeyOfTable(call), fits);
        are_views &= !taken.has_value();
      }
      found.append(taken.has_value() ? static_cast<int64_t>(*taken) : -1);
    }
    return py::make_tuple(found, are_views);
  }

  py::list Rivals(size_t index) const {
    const Input& input = inputs().at(index);
    py::list rivals;
    for (const size_t other : members()[input.member].inputs) {
      if (other != index && inputs()[other].count == input.count) {
        rivals.append(other);
      }
    }
    return rivals;
  }

  void Check(const CudaQueue& queue, const py::list& calls,
             const py::list& indices, py::handle verdicts) const {
    CallLaunch launch;
    for (size_t i = 0; i < calls.size(); ++i) {
      kernel::Call call = CallAt(calls[i], indices[i]);
      call.verdict = AddressOf<kernel::Verdict>(verdicts) + i;
      launch.Add(call, std::max(call.count, call.offset_count));
    }
    launch.Run<kernel::CheckCalls>(queue, plan_);
  }

  void Pool(const CudaQueue& queue, const py::list& calls,
            const py::list& indices, const py::list& states, py::handle rows,
            const py::list& outputs) {
    CallLaunch launch;
    for (size_t i = 0; i < calls.size(); ++i) {
      kernel::Call call = CallAt(calls[i], indices[i]);
      SetState(states[i], call);
      SetRows(rows, indices[i], call);
      call.values = AddressOf<float>(outputs[i]);
      call.stride = call.dim;
      launch.Add(call, call.bags * kernel::Lanes(call.dim));
    }
    launch.Run<kernel::PoolBags>(queue, plan_);
  }

  void SumGradients(const CudaQueue& queue, const py::list& calls,
                    const py::list& indices, const py::list& states,
                    const py::list& grads, py::handle result) {
    std::vector<kernel::Call> listed;
    std::vector<bool> is_summed(members().size() + 1);
    for (size_t i = 0; i < calls.size(); ++i) {
      kernel::Call call = CallAt(calls[i], indices[i]);
      SetState(states[i], call);
      SetValues(grads[i], call);
      call.first_item = call.begin;
      if (call.count > 0) listed.push_back(call);
      is_summed[inputs()[indices[i].cast<size_t>()].member] = true;
    }
    std::ranges::sort(listed, {}, &kernel::Call::first_item);
    py::list kept;
    const kernel::Calls all = {queue.Upload<kernel::Call>(listed, kept),
                               listed.size(), plan_};
    auto* out = AddressOf<float>(result);
    for (size_t first = 0; first < members().size(); ++first) {
      size_t end = first;
      while (is_summed[end]) ++end;
      if (end > first) out += SumMembers(queue, all, first, end, out);
      first = end;
    }
  }

  void FindWeightGradients(const CudaQueue& queue, const py::list& calls,
                           const py::list& indices, py::handle rows,
                           const py::list& grads, const py::list& results) {
    CallLaunch launch;
    for (size_t i = 0; i < calls.size(); ++i) {
      kernel::Call call = CallAt(calls[i], indices[i]);
      SetRows(rows, indices[i], call);
      SetValues(grads[i], call);
      call.weight_gradients = AddressOf<float>(results[i]);
      launch.Add(call, call.count);
    }
    launch.Run<kernel::DotRows>(queue, plan_);
  }

 private:
  static Ids AwaitKeys(PinnedKeys& pinned) {
    if (pinned.written != nullptr) pinned.written->Wait();
    Ids keys;
    const uint64_t* begin = pinned.keys;
    for (const uint64_t end : pinned.ends) {
      const uint64_t* next =
          std::max<const uint64_t*>(begin, pinned.keys + end);
      keys.emplace_back(std::exchange(begin, next), next);
    }
    return keys;
  }

  static void SetState(py::handle state, kernel::Call& call) {
    const auto addresses = state.cast<py::tuple>();
    call.saved = AddressOf<uint32_t>(addresses[0]);
    call.verdict = AddressOf<kernel::Verdict>(addresses[1]);
  }

  std::vector<kernel::IdRange> ListRanges(const py::list& arrays,
                                          uint32_t shards) {
    for (size_t i = 0; i < inputs().size(); ++i) {
      const auto view = IdViewOf(arrays[inputs()[i].array], inputs()[i].range);
      if (!view.has_value()) continue;
      views_[i] = *view;
      SetCount(i, CountOf(*view));
    }
    std::vector<kernel::IdRange> ranges;
    for (uint32_t i = 0; i < members().size(); ++i) {
      const Member& member = members()[i];
      const TableId table = member.table ? member.table->info().id : 0;
      for (const size_t input : member.inputs) {
        if (inputs()[input].count == 0) continue;
        const size_t begin = begins_.back() + inputs()[input].first;
        ranges.push_back(
            {views_[input], static_cast<uint32_t>(begin), i, table, shards});
      }
      begins_.push_back(begins_.back() + member.count);
    }
    if (begins_.back() >> 31 != 0) throw py::value_error("more than 2^31 keys");
    return ranges;
  }

  void Sort(const CudaQueue& queue, std::span<const kernel::IdRange> ranges,
            const PinnedKeys& pinned) {
    const size_t count = begins_.back();
    // One allocation holds the ids, and then the four arrays of half their
    // size.
    plan_.ids = queue.Allocate<uint64_t>(3 * count, memory_);
    plan_.inverse = reinterpret_cast<uint32_t*>(plan_.ids + count);
    plan_.order = plan_.inverse + count;
    plan_.rows = plan_.order + count;
    plan_.ranks = plan_.rows + count;
    py::list kept;
    auto* entries = queue.Allocate<kernel::SortedId>(count, kept);
    auto* scratch = queue.Allocate<char>(kernel::SortScratchBytes(count), kept);
    queue.Launch(count, kernel::ListIds{queue.Upload(ranges, kept),
                                        ranges.size(), plan_.ids, entries});
    queue.Launch(count, kernel::SortIds{entries, plan_.rows, scratch});
    queue.Launch(count, kernel::RankTerms{plan_.rows, plan_.ranks});
    queue.Launch(count, kernel::ListKeys{entries, count, plan_, pinned.keys,
                                         pinned.ends.data()});
  }

  // Throws ValueError unless the call fits its input.
  kernel::Call CallAt(py::handle given, py::handle index) const {
    const auto tuple = given.cast<py::tuple>();
    const Input& input = inputs().at(index.cast<size_t>());
    const Member& member = members()[input.member];
    kernel::Call call = KernelCallOf(tuple);
    if (KeyOfTable(tuple) != member.key || call.count > input.count) {
      throw py::value_error("a call does not belong to its input");
    }
    call.dim = static_cast<uint32_t>(member.dim);
    call.begin = static_cast<uint32_t>(begins_[input.member] + input.first);
    return call;
  }

  void SetRows(py::handle rows, py::handle index, kernel::Call& call) {
    const Planned& own = planned()[inputs()[index.cast<size_t>()].member];
    call.first_row = static_cast<uint32_t>(own.first_row);
    call.rows = AddressOf<const float>(rows) + own.first_float;
  }

  // Returns the number of floats that it writes.
  size_t SumMembers(const CudaQueue& queue, const kernel::Calls& all,
                    size_t first, size_t end, float* out) {
    const size_t begin = begins_[first];
    const size_t count = begins_[end] - begin;
    const size_t dim = members()[first].dim;
    if (count == 0) return 0;
    py::list kept;
    auto* terms = queue.Allocate<kernel::Term>(count, kept);
    queue.Launch(count, kernel::ListTerms{all, begin, terms});
    kernel::ForEachLevel(
        {.dim = dim,
         .count = count,
         .rows = plan_.rows + begin,
         .ranks = plan_.ranks + begin,
         .terms = terms,
         .out = out,
         .first_row = planned()[first].first_row,
         .row_floats = dim,
         .pieces = queue.Allocate<float>(kernel::PieceRows(count) * dim, kept)},
        [&](size_t items, const kernel::SumByKey& level) {
          queue.Launch(items, level);
        });
    return planned()[end].first_float - planned()[first].first_float;
  }

  std::vector<kernel::IdView> views_;  // by input
  std::vector<size_t> begins_ = {0};   // the first position of each member
  kernel::Plan plan_;
  py::list memory_;  // of plan_
};

}  // namespace

void BindCudaBatch(py::module_& module) {
  py::class_<CudaBatch, BatchKeys>(module, "CudaBatch")
      .def(py::init<ClusterHandle*, const py::list&, const py::list&,
                    const py::object&, bool, uint32_t, const CudaQueue&>())
      .def("memory", &CudaBatch::memory)
      .def("pair", &CudaBatch::Pair)
      .def("rivals", &CudaBatch::Rivals)
      .def("check", &CudaBatch::Check)
      .def("pool", &CudaBatch::Pool)
      .def("sum_gradients", &CudaBatch::SumGradients)
      .def("find_weight_gradients", &CudaBatch::FindWeightGradients);
}

}  // namespace paramo::python
