// A PyTorch device that runs the CPU's kernels; counting_device.py loads it.
//
// As CUDA does, it refuses operands on two devices and completes a non-blocking
// copy only at a wait. It reports uses of memory that its streams do not order.
// The other parts are headers, so that PyTorch's headers are compiled once.
#include <ATen/core/Tensor.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <torch/library.h>

#include <algorithm>
#include <cstring>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "tests/python/devices/backend/counts.h"
#include "tests/python/devices/backend/guard.h"
#include "tests/python/devices/backend/memory.h"
#include "tests/python/devices/backend/operands.h"
#include "tests/python/devices/backend/races.h"
#include "tests/python/devices/backend/stream_order.h"
#include "tests/python/devices/backend/waits.h"

namespace counting {
namespace {

template <typename Function>
c10::IValue MapTensors(const c10::IValue& value, const Function& function) {
  if (value.isTensor()) return function(value.toTensor());
  if (!value.isList()) return value;
  c10::impl::GenericList list = value.toList().copy();
  for (size_t i = 0; i < list.size(); ++i) {
    list.set(i, MapTensors(list.get(i), function));
  }
  return list;
}

// Notes a use of each tensor in an argument.
void NoteUses(const std::string& name, Use use, const c10::IValue& value) {
  if (value.isTensor()) {
    NoteUse(name, use, *value.unsafeToTensorImpl());
  } else if (value.isList()) {
    for (const c10::IValue& item : value.toListRef()) NoteUses(name, use, item);
  }
}

// Notes the reads of an operator, and returns the arguments that it writes to.
// Those may still be resized.
std::vector<c10::IValue> NoteReads(const c10::FunctionSchema& schema,
                                   c10::ArrayRef<c10::IValue> arguments) {
  std::vector<c10::IValue> written;
  for (size_t i = 0; i < arguments.size(); ++i) {
    const c10::AliasInfo* alias = schema.arguments()[i].alias_info();
    if (alias != nullptr && alias->isWrite()) {
      written.push_back(arguments[i]);
    } else {
      NoteUses(schema.name(), Use::kRead, arguments[i]);
    }
  }
  return written;
}

// Whether CUDA waits, because a number or a shape depends on the data.
bool ReadsData(const std::string& name, c10::ArrayRef<c10::IValue> arguments) {
  static const std::set<std::string> kAlways = {"aten::_local_scalar_dense",
                                                "aten::equal",
                                                "aten::nonzero",
                                                "aten::masked_select",
                                                "aten::bincount",
                                                "aten::_unique",
                                                "aten::_unique2",
                                                "aten::unique_dim",
                                                "aten::unique_consecutive"};
  if (name == "aten::repeat_interleave") return arguments.back().isNone();
  return kAlways.contains(name);
}

// Whether CUDA launches a kernel, which it does not to allocate or to view.
bool Computes(const c10::FunctionSchema& schema) {
  const std::string& name = schema.name();
  const c10::AliasInfo* alias =
      schema.returns().empty() ? nullptr : schema.returns()[0].alias_info();
  return (alias == nullptr || alias->isWrite()) &&
         !name.starts_with("aten::empty") && name != "aten::set_" &&
         name != "aten::resize_";
}

// CUDA has one kernel for a `foreach` operator, but only if each list has one
// type, and if the tensors have no gaps and the same strides in all lists.
bool HasOneKernel(c10::ArrayRef<c10::IValue> arguments) {
  const std::vector<Tensor> first = arguments[0].toTensorVector();
  for (const c10::IValue& argument : arguments) {
    if (!argument.isTensorList()) continue;
    const std::vector<Tensor> list = argument.toTensorVector();
    for (size_t i = 0; i < list.size(); ++i) {
      const bool is_aligned =
          list[i].strides() == first[i].strides() ||
          (list[i].is_contiguous() && first[i].is_contiguous());
      if (list[i].dtype() != list[0].dtype() || list[i].is_cpu() ||
          !list[i].is_non_overlapping_and_dense() || !is_aligned) {
        return false;
      }
    }
  }
  return true;
}

void RunOnCpu(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  const DeviceWork work;
  const std::string& name = op.schema().name();
  const size_t count = op.schema().arguments().size();
  const size_t first = stack->size() - count;
  TORCH_CHECK(name != "aten::split_with_sizes_copy" ||
                  (*stack)[first].toTensor().numel() > 0,
              "CUDA's ", name, " divides by the length of an empty tensor");
  const c10::ArrayRef<c10::IValue> arguments = torch::jit::last(*stack, count);
  const bool computes = Computes(op.schema());
  operators += computes;
  std::vector<c10::IValue> written;
  if (computes) written = NoteReads(op.schema(), arguments);
  if (ReadsData(name, arguments)) WaitForStream(current_stream);
  Operands operands;
  for (size_t i = first; i < stack->size(); ++i) {
    c10::IValue& value = (*stack)[i];
    if (value.isDevice()) value = Device(c10::kCPU);
    if (value.isStorage()) value = operands.ToHost(value.toStorage());
    const bool is_index = value.isOptionalTensorList();
    value = MapTensors(value, [&](const Tensor& tensor) {
      // CUDA accepts indices on the CPU, and uploads them.
      const bool moves = is_index && tensor.defined();
      return operands.ToHost(moves ? tensor.to(kDevice) : tensor);
    });
  }
  TORCH_CHECK(operands.host_arrays() == 0, name, " got tensors on two devices");
  op.redispatchBoxed(c10::DispatchKeySet(c10::DispatchKey::CPU), stack);
  operands.UpdateArguments();
  for (const c10::IValue& value : written) NoteUses(name, Use::kWrite, value);
  for (size_t i = first; i < stack->size(); ++i) {
    (*stack)[i] = MapTensors((*stack)[i], [&](const Tensor& tensor) {
      Tensor result = operands.ToDevice(tensor);
      if (computes && operands.IsNew(result)) {
        NoteUse(name, Use::kWrite, *result.unsafeGetTensorImpl());
      }
      return result;
    });
  }
}

void RunForeach(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  if (HasOneKernel(torch::jit::last(*stack, op.schema().arguments().size()))) {
    RunOnCpu(op, stack);
  } else {  // the CPU's version calls an operator for each tensor
    op.redispatchBoxed(c10::DispatchKeySet(c10::DispatchKey::CPU), stack);
  }
}

Tensor CopyFrom(const Tensor& from, const Tensor& to, bool non_blocking) {
  const DeviceWork work;
  if (to.numel() == 0) return to;
  NoteUse("a copy", Use::kRead, *from.unsafeGetTensorImpl());
  NoteUse("a copy", Use::kWrite, *to.unsafeGetTensorImpl());
  Operands operands;
  const Tensor source = operands.ToHost(from);
  if (from.is_cpu() || to.is_cpu()) {
    ++(to.is_cpu() ? downloads : uploads);
    const Tensor& host = to.is_cpu() ? to : from;
    if (non_blocking && host.storage().allocator() == &pinned_allocator) {
      pending.Add(host, source, /*is_download=*/to.is_cpu());
      if (to.is_cpu()) return to;
    } else if (non_blocking && from.is_cpu()) {
      ++waits;  // CUDA may block for pageable memory, but promises no order
    } else {
      WaitForStream(current_stream);
    }
  } else {
    ++operators;
  }
  operands.ToHost(to).copy_(source);
  return to;
}

void RecordTensorStream(Tensor& tensor, c10::Stream stream) {
  RecordStream(tensor.storage().data_ptr(), stream.id());
}

// Lets `Module.to` keep its parameter objects, as between the CPU and CUDA.
bool SharesTensorType(const Tensor& a, const Tensor& b) {
  return a.layout() == b.layout() && !a.is_meta() && !b.is_meta();
}

struct Hooks final : at::PrivateUse1HooksInterface {
  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return true; }
  bool hasPrimaryContext(c10::DeviceIndex) const override { return true; }
  c10::Allocator* getPinnedMemoryAllocator() const override {
    return &pinned_allocator;
  }
  // FSDP2 frees and allocates the memory of its parameters in this way.
  void resizePrivateUse1Bytes(const Storage& storage,
                              size_t bytes) const override {
    c10::DataPtr data = device_allocator.allocate(bytes);
    const size_t kept = std::min(bytes, storage.nbytes());
    if (kept > 0) std::memcpy(data.get(), storage.data(), kept);
    storage.set_data_ptr_noswap(std::move(data));
    storage.set_nbytes(bytes);
  }
};

TORCH_LIBRARY_IMPL(_, PrivateUse1, library) {
  library.fallback(torch::CppFunction::makeFromBoxedFunction<&RunOnCpu>());
}

TORCH_LIBRARY_IMPL(aten, PrivateUse1, library) {
  c10::SetAllocator(kType, &device_allocator);
  c10::impl::registerDeviceGuard(kType, new Guard);
  at::RegisterPrivateUse1HooksInterface(new Hooks);
  library.impl("_copy_from", &CopyFrom);
  library.impl("record_stream", &RecordTensorStream);
  library.impl("_has_compatible_shallow_copy_type", &SharesTensorType);
  // CUDA has one kernel for it; other backends copy tensor by tensor.
  library.impl("split_with_sizes_copy.out",
               torch::CppFunction::makeFromBoxedFunction<&RunOnCpu>());
  // PyTorch would run these through their `out` variants, and some then warn.
  auto& dispatcher = c10::Dispatcher::singleton();
  for (const c10::OperatorName& name : dispatcher.getAllOpNames()) {
    const auto op = dispatcher.findOp(name);
    if (name.name.starts_with("aten::_foreach_") && op->hasSchema() &&
        op->schema().arguments()[0].type()->kind() == c10::TypeKind::ListType) {
      library.impl(toString(name).c_str(),
                   torch::CppFunction::makeFromBoxedFunction<&RunForeach>());
    } else if (op->hasKernelForDispatchKey(c10::DispatchKey::CPU) &&
               op->hasKernelForDispatchKey(
                   c10::DispatchKey::CompositeExplicitAutogradNonFunctional)) {
      library.impl(toString(name).c_str(),
                   torch::CppFunction::makeFromBoxedFunction<&RunOnCpu>());
    }
  }
}

}  // namespace

extern "C" void ReadCounts(int64_t* counts) {
  counts[0] = uploads;
  counts[1] = downloads;
  counts[2] = waits;
  counts[3] = operators;
  counts[4] = nanoseconds;
}

// Takes the tensors that a kernel reads, followed by those that it writes.
// Returns null, or a race, which is valid until the thread's next call.
extern "C" const char* Touch(const c10::TensorImpl* const* tensors,
                             size_t reads, size_t writes) {
  const DeviceWork work;
  try {
    for (size_t i = 0; i < reads + writes; ++i) {
      const Use use = i < reads ? Use::kRead : Use::kWrite;
      NoteUse("an outside kernel", use, *tensors[i]);
    }
  } catch (const c10::Error& error) {
    thread_local std::string race;
    race = error.msg();
    return race.c_str();
  }
  return nullptr;
}

// Returns a line for each race since the last call, valid until the next call.
extern "C" const char* TakeRaces() {
  thread_local std::string lines;
  lines = races.Take();
  return lines.c_str();
}

extern "C" void SetCapturing(bool is_capturing) {
  order.SetCapturing(current_stream, is_capturing);
}

extern "C" bool IsCapturing() { return order.IsCapturing(current_stream); }

}  // namespace counting
