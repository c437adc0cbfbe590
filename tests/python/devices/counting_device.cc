// A PyTorch device that runs the CPU's kernels; counting_device.py loads it.
//
// As CUDA does, it refuses operands on two devices and completes a non-blocking
// copy only at the next wait. It does not model the order among streams.
#include <ATen/core/Tensor.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <c10/core/CPUAllocator.h>
#include <c10/core/impl/alloc_cpu.h>
#include <torch/library.h>

#include <algorithm>
#include <atomic>
#include <cstring>
#include <ctime>
#include <mutex>
#include <set>
#include <string>
#include <utility>
#include <vector>

namespace {

using at::Tensor;
using c10::Device;
using c10::Storage;
using c10::Stream;

constexpr c10::DeviceType kType = c10::DeviceType::PrivateUse1;
const Device kDevice(kType, 0);

// PyTorch's backends are global, and so is their state.
std::atomic<int64_t> uploads, downloads, waits, operators, nanoseconds;

// Adds the processor time of its scope to `nanoseconds`. With a GPU, the host
// would not do that work.
class DeviceWork {
 public:
  DeviceWork() : start_(depth_++ == 0 ? Now() : 0) {}
  ~DeviceWork() {
    if (--depth_ == 0) nanoseconds += Now() - start_;
  }

 private:
  static int64_t Now() {
    timespec now{};
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * 1'000'000'000 + now.tv_nsec;
  }

  static inline thread_local int depth_ = 0;
  const int64_t start_;
};

// Fills new memory with NaN, so that reading it shows in the results.
class Allocator final : public c10::Allocator {
 public:
  explicit Allocator(Device device) : device_(device) {}
  c10::DataPtr allocate(size_t bytes) override {
    const DeviceWork work;
    void* data = c10::alloc_cpu(bytes);
    if (bytes > 0) std::memset(data, 0xff, bytes);
    return {data, data, &c10::free_cpu, device_};
  }
  void copy_data(void* to, const void* from, size_t bytes) const override {
    default_copy_data(to, from, bytes);
  }

 private:
  const Device device_;
};

Allocator device_allocator(kDevice);
Allocator pinned_allocator(c10::kCPU);

bool IsPinned(const Tensor& tensor) {
  return tensor.storage().allocator() == &pinned_allocator;
}

// The non-blocking copies since the last wait.
class PendingCopies {
 public:
  void Add(const Tensor& host, const Tensor& values, bool is_download) {
    Copy copy{host.variable_data(), values.clone(), is_download};
    const std::lock_guard lock(mutex_);
    copies_.push_back(std::move(copy));
  }

  void Complete() {
    const c10::InferenceMode any_tensor_is_writable;
    std::vector<Copy> done;  // freed outside the lock, which may take the GIL
    const std::lock_guard lock(mutex_);
    done.swap(copies_);
    for (const Copy& copy : done) {
      if (copy.is_download) {
        copy.host.copy_(copy.values);
      } else {
        TORCH_CHECK(Bytes(copy.host).equal(Bytes(copy.values)),
                    "pinned memory changed during its upload");
      }
    }
  }

 private:
  struct Copy {
    Tensor host, values;
    bool is_download;
  };

  static Tensor Bytes(const Tensor& tensor) {
    return tensor.contiguous().view(-1).view(at::kByte);
  }

  std::mutex mutex_;
  std::vector<Copy> copies_;
};

PendingCopies& pending = *new PendingCopies;  // outlives the interpreter

void Wait() {
  const DeviceWork work;
  ++waits;
  pending.Complete();
}

void CopyShape(const Tensor& from, const Tensor& to) {
  to.unsafeGetTensorImpl()->set_sizes_and_strides(from.sizes(), from.strides(),
                                                  from.storage_offset());
}

Tensor Alias(const Tensor& like, Storage storage, c10::DispatchKey key) {
  Tensor alias = at::detail::make_tensor<c10::TensorImpl>(
      std::move(storage), c10::DispatchKeySet(key), like.dtype());
  CopyShape(like, alias);
  return alias;
}

// Presents one operator's arguments as CPU tensors on the same memory, and its
// results as tensors of the device.
class Operands {
 public:
  Tensor ToHost(const Tensor& tensor) {
    if (!tensor.defined()) return tensor;
    if (tensor.device().type() != kType) {
      host_arrays_ += tensor.dim() > 0;
      return tensor;
    }
    for (const auto& [device, host] : tensors_) {
      if (device.is_same(tensor)) return host;
    }
    tensors_.emplace_back(
        tensor, Alias(tensor, ToHost(tensor.storage()), c10::DispatchKey::CPU));
    return tensors_.back().second;
  }

  Storage ToHost(const Storage& storage) {
    for (const auto& [device, host] : storages_) {
      if (device.is_alias_of(storage)) return host;
    }
    void* data = storage.mutable_data();
    storages_.emplace_back(
        storage, Storage(Storage::use_byte_size_t(), storage.nbytes(),
                         {data, Device(c10::kCPU)}, c10::GetCPUAllocator(),
                         /*resizable=*/true));
    return storages_.back().second;
  }

  Tensor ToDevice(const Tensor& tensor) {
    if (!tensor.defined()) return tensor;
    for (const auto& [device, host] : tensors_) {
      if (host.is_same(tensor)) return device;
    }
    return Alias(tensor, ToDevice(tensor.storage()),
                 c10::DispatchKey::PrivateUse1);
  }

  // Follows the operator where it has resized an argument or set its storage.
  void UpdateArguments() {
    for (const auto& [device, host] : storages_) {
      if (device.data() == host.data()) continue;
      device.set_data_ptr_noswap(Clone(host));
      device.set_nbytes(host.nbytes());
    }
    for (const auto& [device, host] : tensors_) {
      Storage storage = ToDevice(host.storage());
      if (!storage.is_alias_of(device.storage()) ||
          device.sizes() != host.sizes() ||
          device.strides() != host.strides() ||
          device.storage_offset() != host.storage_offset()) {
        device.unsafeGetTensorImpl()->set_storage_keep_dtype(storage);
        CopyShape(host, device);
      }
    }
  }

  int host_arrays() const { return host_arrays_; }

 private:
  static c10::DataPtr Clone(const Storage& storage) {
    c10::DataPtr copy = device_allocator.allocate(storage.nbytes());
    if (copy) std::memcpy(copy.get(), storage.data(), storage.nbytes());
    return copy;
  }

  Storage ToDevice(const Storage& storage) {
    for (const auto& [device, host] : storages_) {
      if (host.is_alias_of(storage)) return device;
    }
    return {Storage::use_byte_size_t(), storage.nbytes(), Clone(storage),
            &device_allocator, /*resizable=*/true};
  }

  std::vector<std::pair<Tensor, Tensor>> tensors_;
  std::vector<std::pair<Storage, Storage>> storages_;
  int host_arrays_ = 0;
};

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
  if (ReadsData(name, torch::jit::last(*stack, count))) Wait();
  operators += Computes(op.schema());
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
  for (size_t i = first; i < stack->size(); ++i) {
    (*stack)[i] = MapTensors((*stack)[i], [&](const Tensor& tensor) {
      return operands.ToDevice(tensor);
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
  Operands operands;
  const Tensor source = operands.ToHost(from);
  if (from.is_cpu() || to.is_cpu()) {
    ++(to.is_cpu() ? downloads : uploads);
    const Tensor& host = to.is_cpu() ? to : from;
    if (non_blocking && IsPinned(host)) {
      pending.Add(host, source, /*is_download=*/to.is_cpu());
      if (to.is_cpu()) return to;
    } else {
      Wait();
    }
  } else {
    ++operators;
  }
  operands.ToHost(to).copy_(source);
  return to;
}

void RecordStream(Tensor& /*tensor*/, Stream /*stream*/) {}

// Lets `Module.to` keep its parameter objects, as between the CPU and CUDA.
bool SharesTensorType(const Tensor& a, const Tensor& b) {
  return a.layout() == b.layout() && !a.is_meta() && !b.is_meta();
}

struct Guard final : c10::impl::NoOpDeviceGuardImpl<kType> {
  Device exchangeDevice(Device) const override { return kDevice; }
  Device getDevice() const override { return kDevice; }
  Stream getStream(Device) const noexcept override {
    return Stream(Stream::DEFAULT, kDevice);
  }
  Stream getDefaultStream(Device) const override { return getStream(kDevice); }
  Stream getNewStream(Device, int) const override { return getStream(kDevice); }
  Stream exchangeStream(Stream own) const noexcept override { return own; }
  void record(void**, const Stream&, c10::DeviceIndex,
              c10::EventFlag) const override {}
  void block(void*, const Stream&) const override {}
  void synchronizeStream(const Stream&) const override { Wait(); }
  void synchronizeEvent(void*) const override { Wait(); }
  void synchronizeDevice(c10::DeviceIndex) const override { Wait(); }
};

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
  library.impl("record_stream", &RecordStream);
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
