// Sends lookups to a serving process for overload_bench.py.
//
//   serving_load ADDRESS sdk|grpc ROWS KEYS CALLS RATE SECONDS
//
// Each lookup has KEYS random keys out of ROWS in the table `rows`, and a
// deadline of one second. RATE lookups are due per second, whatever the replies
// do, with at most CALLS in flight. With a RATE of 0, each reply starts the
// next lookup. The output has a line for each lookup: its status code, its due
// time and its latency, in seconds.
#include <grpcpp/create_channel.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <memory>
#include <random>
#include <string>
#include <thread>
#include <vector>

#include "absl/synchronization/mutex.h"
#include "paramo/serving.h"
#include "paramo/v1/serving.grpc.pb.h"

namespace {

using Clock = std::chrono::steady_clock;
using Seconds = std::chrono::duration<double>;

constexpr std::chrono::milliseconds kDeadline{1000};
constexpr size_t kSpareThreads = 32;
// Spreads the rows' numbers over all 64 bits, like hashed features.
constexpr uint64_t kKeyFactor = 0x9E3779B97F4A7C15;

struct Load {
  double Elapsed() const { return Seconds(Clock::now() - start).count(); }
  double NextDue() {
    return rate == 0 ? Elapsed() : static_cast<double>(sent++) / rate;
  }
  std::vector<uint64_t> DrawKeys(std::mt19937_64& random) const {
    std::vector<uint64_t> drawn(keys);
    for (uint64_t& key : drawn) key = random() % rows * kKeyFactor;
    return drawn;
  }
  void Report(int code, double due) const {
    std::printf("%d %.6f %.6f\n", code, due, Elapsed() - due);
  }

  std::string address;
  uint64_t rows;
  size_t keys;
  size_t calls_max;
  double rate;
  double seconds;
  Clock::time_point start = {};
  std::atomic<uint64_t> sent = 0;
  std::atomic<size_t> busy = 0;  // calls in flight
};

// Sends one lookup after the other, each when it is due.
void SendInTurn(Load& load, const paramo::Replicas& client) {
  std::mt19937_64 random(std::random_device{}());
  for (;;) {
    const std::vector<uint64_t> keys = load.DrawKeys(random);
    const paramo::ServedKeys table = {"rows", keys};
    const double due = load.NextDue();
    if (due >= load.seconds) return;
    std::this_thread::sleep_for(Seconds(due - load.Elapsed()));
    ++load.busy;
    const auto code = client.Lookup({&table, 1}).status().code();
    --load.busy;
    load.Report(static_cast<int>(code), due);
  }
}

bool SendWithSdk(Load& load) {
  const auto client = paramo::Replicas::Open(
      {.addresses = load.address, .tls_dir = "", .deadline = kDeadline});
  const std::vector<uint64_t> key = {0};
  const paramo::ServedKeys table = {"rows", key};
  if (!client.ok() || !client->Lookup({&table, 1}).ok()) return false;
  load.start = Clock::now();
  std::vector<std::jthread> threads;
  // Idle threads are costly, so only a few more run than are busy.
  while (threads.size() < load.calls_max && load.Elapsed() < load.seconds) {
    if (load.rate != 0 && threads.size() >= load.busy + kSpareThreads) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    } else {
      threads.emplace_back([&] { SendInTurn(load, *client); });
    }
  }
  return true;
}

gpr_timespec After(Seconds time) {
  return gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC),
                      gpr_time_from_micros(time.count() * 1e6, GPR_TIMESPAN));
}

struct GrpcCall {
  double due = 0;
  grpc::ClientContext context;
  paramo::v1::LookupReply reply;
  grpc::Status status;
};

// With a thread for each call, the caller would be overloaded before the
// server.
bool SendWithGrpc(Load& load) {
  const auto channel =
      grpc::CreateChannel(load.address, grpc::InsecureChannelCredentials());
  if (!channel->WaitForConnected(After(Seconds(10)))) return false;
  const auto stub = paramo::v1::Serving::NewStub(channel);
  grpc::CompletionQueue queue;
  std::mt19937_64 random(std::random_device{}());
  paramo::v1::LookupRequest request;
  auto& table = *request.add_tables();
  table.set_name("rows");
  load.start = Clock::now();
  for (double due = load.NextDue(); due < load.seconds || load.busy > 0;) {
    const bool may_send = due < load.seconds && load.busy < load.calls_max;
    const double wait = may_send ? due - load.Elapsed() : 1;
    const gpr_timespec until =
        wait > 0 ? After(Seconds(wait)) : gpr_inf_past(GPR_CLOCK_MONOTONIC);
    void* tag = nullptr;
    bool ok = false;
    if (queue.AsyncNext(&tag, &ok, until) == grpc::CompletionQueue::GOT_EVENT) {
      const std::unique_ptr<GrpcCall> call(static_cast<GrpcCall*>(tag));
      load.Report(call->status.error_code(), call->due);
      --load.busy;
    } else if (may_send) {
      const std::vector<uint64_t> keys = load.DrawKeys(random);
      table.mutable_keys()->Assign(keys.begin(), keys.end());
      auto* call = new GrpcCall;
      call->due = load.rate == 0 ? load.Elapsed() : due;
      call->context.set_deadline(After(kDeadline));
      stub->AsyncLookup(&call->context, request, &queue)
          ->Finish(&call->reply, &call->status, call);
      ++load.busy;
      due = load.NextDue();
    }
  }
  return true;
}

}  // namespace

int main(int argc, char** argv) {
  const std::vector<std::string> words(argv, argv + argc);
  if (words.size() != 8) return 2;
  absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
  Load load = {.address = words[1],
               .rows = std::stoul(words[3]),
               .keys = std::stoul(words[4]),
               .calls_max = std::stoul(words[5]),
               .rate = std::stod(words[6]),
               .seconds = std::stod(words[7])};
  return (words[2] == "sdk" ? SendWithSdk : SendWithGrpc)(load) ? 0 : 1;
}
