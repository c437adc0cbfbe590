#include "worker/compute/device_group.h"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cmath>
#include <thread>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/codec/codec.h"

namespace paramo {
namespace {

// 64 floats are 256 bytes, the alignment of cudaMalloc.
constexpr size_t kAlignFloats = 64;
constexpr std::chrono::minutes kNcclTimeout{5};

// Runs `work` on a thread per rank. The first error aborts the other ranks.
absl::Status OnAllRanks(
    size_t ranks,
    absl::FunctionRef<absl::Status(size_t, const Communicator::Poll&)> work) {
  std::atomic<bool> failed = false;  // the thread that sets it writes `first`
  absl::Status first;
  const auto deadline = std::chrono::steady_clock::now() + kNcclTimeout;
  const Communicator::Poll poll = [&] {
    if (failed) return absl::CancelledError();
    if (std::chrono::steady_clock::now() < deadline) return absl::OkStatus();
    return absl::InternalError("NCCL timed out; run with NCCL_DEBUG=INFO");
  };
  std::vector<std::thread> threads(ranks);
  for (size_t rank = 0; rank < ranks; ++rank) {
    threads[rank] = std::thread([&, rank] {
      const absl::Status status = work(rank, poll);
      if (!status.ok() && !failed.exchange(true)) first = status;
    });
  }
  for (std::thread& thread : threads) thread.join();
  // The trainer would take ABORTED for a lost membership, and join again.
  return absl::IsAborted(first) ? absl::InternalError(first.message()) : first;
}

// The offsets of the tensors in one buffer, followed by its size.
std::vector<size_t> PackedOffsets(absl::Span<const absl::Span<float>> tensors) {
  std::vector<size_t> offsets = {0};
  for (const absl::Span<float> tensor : tensors) {
    const size_t units = (tensor.size() + kAlignFloats - 1) / kAlignFloats;
    offsets.push_back(offsets.back() + units * kAlignFloats);
  }
  return offsets;
}

}  // namespace

absl::StatusOr<DeviceChoice> DeviceChoice::Parse(absl::string_view text) {
  if (text == "cpu") return DeviceChoice{};
  if (text == "auto" || text == "cuda")
    return DeviceChoice{{0}, text == "auto"};
  DeviceChoice choice;
  constexpr char kExpected[] =
      "expected cpu, auto, cuda, cuda:N or a list such as cuda:0,1";
  if (!absl::ConsumePrefix(&text, "cuda:")) {
    return absl::InvalidArgumentError(kExpected);
  }
  for (const absl::string_view number : absl::StrSplit(text, ',')) {
    int ordinal = 0;
    if (!absl::SimpleAtoi(number, &ordinal) || ordinal < 0) {
      return absl::InvalidArgumentError(kExpected);
    }
    if (std::count(choice.ordinals.begin(), choice.ordinals.end(), ordinal)) {
      return absl::InvalidArgumentError(
          absl::StrCat("GPU ", ordinal, " is listed twice"));
    }
    choice.ordinals.push_back(ordinal);
  }
  return choice;
}

absl::StatusOr<std::unique_ptr<DeviceGroup>> DeviceGroup::Open(
    const DeviceChoice& choice, const std::string& codec) {
  if (choice.ordinals.empty()) return nullptr;
  if (choice.optional && !HasCudaDriver()) {
    LogInfo("computing on the CPU: no NVIDIA driver is installed");
    return nullptr;
  }
  auto group = std::make_unique<DeviceGroup>();
  group->codec_ = codec;
  const std::string name = "cuda:" + absl::StrJoin(choice.ordinals, ",");
  if (absl::Status status = group->Connect(choice.ordinals); !status.ok()) {
    if (!choice.optional) return Annotate(status, "cannot use device " + name);
    LogWarning("computing on the CPU: %s", std::string(status.message()));
    return nullptr;
  }
  LogInfo("computing on %s", name);
  return group;
}

absl::Status DeviceGroup::status() const {
  for (const auto& device : devices_) PARAMO_RETURN_IF_ERROR(device->status());
  return nccl_status_;
}

uint32_t DeviceGroup::Reset() {
  for (const auto& device : devices_) device->Reset();
  redeemed_ = false;
  ticket_ = std::max(ticket_ + 1, 1u);
  return ticket_;
}

bool DeviceGroup::Redeem(uint32_t ticket) {
  return ticket == ticket_ && !std::exchange(redeemed_, true);
}

double DeviceGroup::Gradients(
    size_t examples, absl::Span<const absl::Span<float>> gradients,
    const std::function<void(size_t)>& listener,
    absl::FunctionRef<void(const DeviceSlice&)> compute) {
  if (!status().ok()) return NAN;
  const std::vector<size_t> offsets = PackedOffsets(gradients);
  std::vector<DeviceFloats> buffers;
  const auto download = [&](size_t t) {
    Download(buffers[0] + offsets[t], gradients[t], [&listener, t] {
      if (listener) listener(t);
    });
  };
  double loss = 0;
  for (size_t d = 0; d < size(); ++d) {
    buffers.push_back(device(d).Allocate(offsets.back()));
    DeviceSlice slice{.device = device(d),
                      .index = d,
                      .begin = SliceBegin(examples, d),
                      .end = SliceBegin(examples, d + 1),
                      .scale = 1.0f / static_cast<float>(examples),
                      .gradients = {},
                      .done =
                          [&](size_t t) {
                            if (size() == 1) download(t);
                          },
                      .add_losses =
                          [&](DeviceFloats losses, size_t count) {
                            device(d).Download(losses, count,
                                               [&loss](auto terms) {
                                                 for (const float term : terms)
                                                   loss += term;
                                               });
                          }};
    for (size_t t = 0; t < gradients.size(); ++t) {
      slice.gradients.push_back(buffers[d] + offsets[t]);
    }
    if (slice.size() > 0) {
      compute(slice);
    } else {
      device(d).Launch(offsets.back(), kernel::Zero{buffers[d]});
    }
  }
  for (const auto& device : devices_) device->Finish();
  if (size() > 1 && status().ok()) {
    nccl_status_ = Sum(buffers, offsets.back());
    if (!nccl_status_.ok()) return NAN;
    for (size_t t = gradients.size(); t-- > 0;) download(t);
    device(0).Finish();
  }
  return status().ok() ? loss / static_cast<double>(examples) : NAN;
}

absl::Status DeviceGroup::Connect(const std::vector<int>& ordinals) {
  for (const int ordinal : ordinals) {
    PARAMO_ASSIGN_OR_RETURN(devices_.emplace_back(), OpenDevice(ordinal));
  }
  if (size() == 1) return absl::OkStatus();
  for (const int ordinal : ordinals) {
    PARAMO_ASSIGN_OR_RETURN(ranks_.emplace_back(), OpenCommunicator(ordinal));
  }
  PARAMO_ASSIGN_OR_RETURN(const Communicator::Id id, ranks_[0]->CreateId());
  return OnAllRanks(size(), [&](size_t rank, const Communicator::Poll& poll) {
    return ranks_[rank]->Connect(id, rank, size(), poll);
  });
}

absl::Status DeviceGroup::Sum(const std::vector<DeviceFloats>& buffers,
                              size_t count) {
  const auto call = [&](size_t rank) {
    return NcclCall{.count = count,
                    .input = buffers[rank].address,
                    .output = buffers[rank].address,
                    .output_bytes = count * sizeof(float)};
  };
  for (size_t rank = 0; rank < size(); ++rank) {
    PARAMO_RETURN_IF_ERROR(ranks_[rank]->Prepare(call(rank)));
  }
  PARAMO_RETURN_IF_ERROR(
      OnAllRanks(size(), [&](size_t rank, const Communicator::Poll& poll) {
        return ranks_[rank]->Run(call(rank), poll);
      }));
  return ranks_[0]->Commit(call(0));
}

// The client takes floats, so halves are widened as they leave pinned memory.
// Encoding those floats for the wire gives the device's bits again.
void DeviceGroup::Download(DeviceFloats from, absl::Span<float> to,
                           const std::function<void()>& then) {
  if (codec_ != "f16" && codec_ != "bf16") {
    device(0).Download(from, to.size(), [=](auto values) {
      std::copy(values.begin(), values.end(), to.begin());
      then();
    });
    return;
  }
  const Codec* codec = *FindCodec(absl::string_view(codec_));
  const auto halves = device(0).Allocate<uint16_t>(to.size());
  device(0).Launch(to.size(),
                   kernel::EncodeHalves{codec_ == "bf16", from, halves});
  device(0).Download(halves, to.size(), [=](auto values) {
    codec->decode(reinterpret_cast<const uint8_t*>(values.data()), to.size(),
                  to.data());
    then();
  });
}

}  // namespace paramo
