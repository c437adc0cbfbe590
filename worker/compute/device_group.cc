#include "worker/compute/device_group.h"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cmath>
#include <span>
#include <thread>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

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
  auto group = std::make_unique<DeviceGroup>(codec);
  const std::string name = "cuda:" + absl::StrJoin(choice.ordinals, ",");
  if (absl::Status status = group->Connect(choice.ordinals); !status.ok()) {
    if (!choice.optional) return Annotate(status, "cannot use device " + name);
    LogWarning("computing on the CPU: %s", std::string(status.message()));
    return nullptr;
  }
  LogInfo("computing on %s", name);
  return group;
}

// paramo.check_gpu reads this line.
DeviceGroup::~DeviceGroup() {
  if (costs_.steps == 0 || !status().ok()) return;
  const std::chrono::duration<double, std::milli> waited = costs_.waited;
  LogInfo(
      "a step waited %.3f ms for the GPU, and copied %d bytes of parameters "
      "and gradients for its transfers (means of %d steps)",
      waited.count() / static_cast<double>(costs_.steps),
      costs_.copied_bytes / costs_.steps, costs_.steps);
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

// A device that has failed may still have queued transfers.
std::shared_ptr<float> DeviceGroup::AllocatePinned(size_t floats) {
  return status().ok() ? transfers_.AllocatePinned(device(0), floats) : nullptr;
}

double DeviceGroup::Gradients(
    size_t examples, std::span<const std::span<float>> gradients,
    const std::function<void(size_t)>& listener,
    absl::FunctionRef<DeviceLosses(const DeviceSlice&)> compute) {
  if (!status().ok()) return NAN;
  const std::chrono::nanoseconds waited = SumWaits();
  const size_t copied_bytes = transfers_.copied_bytes();
  const double loss = ComputeSlices(examples, gradients, listener, compute);
  ++costs_.steps;
  costs_.waited += SumWaits() - waited;
  costs_.copied_bytes += transfers_.copied_bytes() - copied_bytes;
  return status().ok() ? loss / static_cast<double>(examples) : NAN;
}

// Returns the sum of the losses.
double DeviceGroup::ComputeSlices(
    size_t examples, Tensors gradients,
    const std::function<void(size_t)>& listener,
    absl::FunctionRef<DeviceLosses(const DeviceSlice&)> compute) {
  const std::vector<size_t> offsets = PackedOffsets(gradients);
  std::vector<DeviceFloats> buffers;
  size_t pending = gradients.size();  // the later tensors are on their way
  const auto download = [&](size_t first) {
    const size_t end = std::exchange(pending, first);
    if (first == end) return;
    transfers_.Download(device(0), buffers[0] + offsets[first],
                        gradients.subspan(first, end - first),
                        [&listener, first, end] {
                          for (size_t t = end; listener && t > first; --t) {
                            listener(t - 1);
                          }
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
                      .done = [&](size_t first) {
                        if (size() == 1) download(first);
                      }};
    for (size_t t = 0; t < gradients.size(); ++t) {
      slice.gradients.push_back(buffers[d] + offsets[t]);
    }
    if (slice.size() == 0) {
      device(d).Launch(offsets.back(), kernel::Zero{buffers[d]});
      continue;
    }
    const DeviceLosses losses = compute(slice);
    device(d).Download(losses.terms, losses.count, [&loss](auto terms) {
      for (const float term : terms) loss += term;
    });
  }
  if (size() > 1) {
    for (const auto& device : devices_) device->Finish();
    if (status().ok()) nccl_status_ = Sum(buffers, offsets.back());
    if (!status().ok()) return NAN;
  }
  download(0);
  device(0).Finish();
  return loss;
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

// Requires that all devices have finished.
absl::Status DeviceGroup::Sum(const std::vector<DeviceFloats>& buffers,
                              size_t count) {
  const auto call = [&](size_t rank) {
    return NcclCall{.count = count,
                    .input = buffers[rank].address,
                    .output = buffers[rank].address,
                    .output_bytes = count * sizeof(float),
                    .synchronize = false};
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

std::chrono::nanoseconds DeviceGroup::SumWaits() const {
  std::chrono::nanoseconds sum{0};
  for (const auto& device : devices_) sum += device->waited();
  return sum;
}

}  // namespace paramo
