// Core: the threads and connections of large calls.
#include <algorithm>
#include <cstdlib>
#include <string>
#include <utility>

#include "absl/strings/numbers.h"
#include "client/core/core.h"
#include "common/base/resources.h"
#include "common/transport/client/data_client.h"

namespace paramo::client {

int CountTransferThreads(int cores, int workers) {
  // More threads only wait for the memory or the network.
  constexpr int kThreadsMax = 8;
  return std::clamp(cores / std::max(workers, 1), std::min(cores, 2),
                    kThreadsMax);
}

// Slurm, MPI and Kubernetes limit a worker's cores themselves. torchrun leaves
// each worker all of them, and says how many workers it has started.
int DefaultTransferThreads() {
  const char* text = std::getenv("LOCAL_WORLD_SIZE");
  int workers = 0;
  if (text == nullptr || !absl::SimpleAtoi(text, &workers)) workers = 1;
  return CountTransferThreads(AvailableCpus(), workers);
}

void Core::SetSlack(absl::Duration slack) {
  executor_->SetSlack(slack);
  const MutexLock lock(channels_mu_);
  slack_ = slack;
  if (transfers_ != nullptr) transfers_->SetSlack(slack);
}

DataChannel& Core::TransferChannel(std::string_view address,
                                   uint32_t connection) {
  Lanes& lanes = LanesTo(address);
  const MutexLock lock(channels_mu_);
  if (transfers_ == nullptr) {
    transfers_ = std::make_unique<ClientExecutor>(options_.threads, "transfer");
    transfers_->SetSlack(slack_);
  }
  std::unique_ptr<DataChannel>& channel = lanes.transfer[connection];
  if (channel == nullptr) {
    channel = MakeChannel(*transfers_, std::string(address), "transfer",
                          options_.shm);
  }
  return *channel;
}

void Core::HandOver(Outgoing out) {
  DataChannel& channel = TransferChannel(out.address, out.connection);
  channel.Post([this, &channel, out = std::move(out)] mutable {
    Transfer(std::move(out), channel);
  });
}

// Close destroys the channel only after it has ended every call, and then
// nothing is written.
void Core::Transfer(Outgoing out, DataChannel& channel) {
  bool is_wanted = false;
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    is_wanted = delivery_.BeginWriting(out, now, effects);
    if (!is_wanted) out.call.reset();
  });
  if (!is_wanted) return;
  if (!is_closing_ || !CancelIfUnsafe(out)) Send(out, channel);
  Step([&](absl::Duration /*now*/, Effects& effects) {
    mu_.AssertHeld();
    delivery_.OnWritten(std::move(out), effects);
  });
}

void Core::OnSent(uint64_t flight, size_t shared_bytes) {
  Step([&](absl::Duration now, Effects& effects) {
    mu_.AssertHeld();
    delivery_.OnSent(flight, shared_bytes, now, effects);
  });
}

}  // namespace paramo::client
