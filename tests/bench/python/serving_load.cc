// Sends lookups to a serving process for overload_bench.py.
//
//   serving_load ADDRESS sdk|grpc|grpc-LIMIT ROWS KEYS THREADS RATE SECONDS
//
// Each lookup has KEYS random keys below ROWS of the table `rows`, and a
// deadline of one second. RATE lookups are due per second, whatever the replies
// do, from at most THREADS threads. With a RATE of 0, each thread sends one
// after the other. The output has a line for each lookup: its status code, its
// due time and its latency, in seconds. With a LIMIT, a plain gRPC caller fails
// a lookup itself while that many are in flight.
#include <grpcpp/create_channel.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <functional>
#include <memory>
#include <random>
#include <semaphore>
#include <string>
#include <thread>
#include <vector>

#include "paramo/serving.h"
#include "paramo/v1/serving.grpc.pb.h"

namespace {

using Clock = std::chrono::steady_clock;
using Seconds = std::chrono::duration<double>;
// Returns a status code of gRPC.
using Lookup = std::function<int(const std::vector<uint64_t>& keys)>;

constexpr std::chrono::milliseconds kDeadline{1000};
constexpr size_t kSpareThreads = 32;

struct Load {
  uint64_t rows;
  size_t keys;
  double rate;
  double seconds;
  Clock::time_point start = Clock::now();
  std::atomic<uint64_t> sent = 0;
  std::atomic<size_t> busy = 0;  // threads that wait for a reply
};

Lookup SdkLookup(const std::string& address) {
  auto replicas = paramo::Replicas::Open(
      {.addresses = address, .tls_dir = "", .deadline = kDeadline});
  return [client = *replicas](const std::vector<uint64_t>& keys) {
    const paramo::ServedKeys table = {"rows", keys};
    return static_cast<int>(client.Lookup({&table, 1}).status().code());
  };
}

Lookup GrpcLookup(const std::string& address) {
  const std::shared_ptr stub = paramo::v1::Serving::NewStub(
      grpc::CreateChannel(address, grpc::InsecureChannelCredentials()));
  return [stub](const std::vector<uint64_t>& keys) {
    paramo::v1::LookupRequest request;
    auto& table = *request.add_tables();
    table.set_name("rows");
    table.mutable_keys()->Add(keys.begin(), keys.end());
    grpc::ClientContext context;
    context.set_deadline(
        gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC),
                     gpr_time_from_millis(kDeadline.count(), GPR_TIMESPAN)));
    paramo::v1::LookupReply reply;
    return static_cast<int>(
        stub->Lookup(&context, request, &reply).error_code());
  };
}

Lookup LimitedLookup(const std::string& address, int limit) {
  auto slots = std::make_shared<std::counting_semaphore<>>(limit);
  return [slots, send = GrpcLookup(address)](const auto& keys) -> int {
    if (!slots->try_acquire()) return grpc::StatusCode::RESOURCE_EXHAUSTED;
    const int code = send(keys);
    slots->release();
    return code;
  };
}

Lookup MakeLookup(const std::string& address, const std::string& client) {
  if (client == "sdk") return SdkLookup(address);
  if (client == "grpc") return GrpcLookup(address);
  return LimitedLookup(address, std::stoi(client.substr(client.find('-') + 1)));
}

// Sends one lookup after the other, each when it is due.
void SendLookups(Load& load, const Lookup& lookup) {
  const auto elapsed = [&] { return Seconds(Clock::now() - load.start); };
  std::mt19937_64 random(std::random_device{}());
  std::vector<uint64_t> keys(load.keys);
  for (;;) {
    for (uint64_t& key : keys) key = random() % load.rows;
    const double due = load.rate == 0
                           ? elapsed().count()
                           : static_cast<double>(load.sent++) / load.rate;
    if (due >= load.seconds) return;
    std::this_thread::sleep_for(Seconds(due) - elapsed());
    ++load.busy;
    const int code = lookup(keys);
    --load.busy;
    std::printf("%d %.6f %.6f\n", code, due, elapsed().count() - due);
  }
}

}  // namespace

int main(int argc, char** argv) {
  const std::vector<std::string> words(argv, argv + argc);
  if (words.size() != 8) return 2;
  const Lookup lookup = MakeLookup(words[1], words[2]);
  if (lookup({0}) != 0) return 1;
  Load load = {.rows = std::stoul(words[3]),
               .keys = std::stoul(words[4]),
               .rate = std::stod(words[6]),
               .seconds = std::stod(words[7])};
  const size_t threads_max = std::stoul(words[5]);
  std::vector<std::jthread> threads;
  // Idle threads are costly, so only a few more run than are busy.
  while (threads.size() < threads_max &&
         Clock::now() < load.start + Seconds(load.seconds)) {
    if (load.rate != 0 && threads.size() >= load.busy + kSpareThreads) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    } else {
      threads.emplace_back([&] { SendLookups(load, lookup); });
    }
  }
  return 0;
}
