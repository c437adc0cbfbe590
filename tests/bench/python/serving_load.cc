// Sends lookups to a serving process for overload_bench.py.
//
//   serving_load ADDRESS sdk|grpc|http2 ROWS KEYS CALLS RATE SECONDS
//
// Each lookup has KEYS random keys out of ROWS in the table `rows`, and a
// deadline of one second. RATE lookups are due per second, whatever the replies
// do, with at most CALLS in flight. With a RATE of 0, each reply starts the
// next lookup. The output has a line for each lookup: its status code, its due
// time and its latency, in seconds.
#include <arpa/inet.h>
#include <grpcpp/create_channel.h>
#include <netinet/tcp.h>
#include <poll.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <deque>
#include <memory>
#include <random>
#include <string>
#include <thread>
#include <vector>

#include "absl/synchronization/mutex.h"
#include "common/base/descriptor.h"
#include "paramo/serving.h"
#include "paramo/v1/serving.grpc.pb.h"
#include "server/rpc/http2_limits.h"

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

// Writes HTTP/2's frames itself, because gRPC's library needs several times as
// long for a small lookup as the server does. At a fixed rate it never sleeps,
// so that most calls get their own packet, as they do with gRPC. A reply must
// be under 64 KiB, and a call without one is reported as refused.
class FrameCaller {
 public:
  explicit FrameCaller(Load& load) : load_(load) {
    request_.add_tables()->set_name("rows");
    AddFrame(kSettings, 0, 0, "");
    AddWindow(1 << 30);
  }

  bool Run() {
    if (!Connect()) return false;
    const size_t calls_max =
        std::min<size_t>(load_.calls_max, paramo::rpc::kCallsPerConnectionMax);
    load_.start = Clock::now();
    for (double due = load_.NextDue(); due < load_.seconds || load_.busy > 0;) {
      while (load_.busy < calls_max && due < load_.seconds &&
             due <= load_.Elapsed()) {
        AddCall(due);
        due = load_.NextDue();
      }
      if (!Exchange()) return false;
    }
    for (const auto& [due, latency, code] : calls_) {
      std::printf("%d %.6f %.6f\n", code, due, latency);
    }
    return true;
  }

 private:
  static constexpr size_t kHeaderBytes = 9;
  static constexpr uint8_t kData = 0, kHeaders = 1, kSettings = 4,
                           kWindowUpdate = 8;
  static constexpr uint8_t kEndStream = 1, kAck = 1, kEndHeaders = 4;

  struct Call {
    double due;
    double latency = 0;
    int code = grpc::RESOURCE_EXHAUSTED;
  };

  static std::string EncodeBigEndian(uint32_t value) {
    value = htonl(value);
    return {reinterpret_cast<const char*>(&value), sizeof value};
  }

  static uint32_t ParseBigEndian(absl::string_view bytes) {
    uint32_t value = 0;
    for (const unsigned char byte : bytes) value = value << 8 | byte;
    return value;
  }

  bool Connect() {
    const size_t colon = load_.address.find(':');
    sockaddr_in peer = {};
    peer.sin_family = AF_INET;
    peer.sin_port = htons(std::stoi(load_.address.substr(colon + 1)));
    peer.sin_addr.s_addr = inet_addr(load_.address.substr(0, colon).c_str());
    const int on = 1;
    ::setsockopt(socket_.get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return ::connect(socket_.get(), reinterpret_cast<sockaddr*>(&peer),
                     sizeof peer) == 0;
  }

  void AddFrame(uint8_t type, uint8_t flags, uint32_t stream,
                const std::string& payload) {
    output_ += EncodeBigEndian(payload.size() << 8 | type);
    output_ += static_cast<char>(flags);
    output_.append(EncodeBigEndian(stream)) += payload;
  }

  void AddWindow(uint32_t bytes) {
    AddFrame(kWindowUpdate, 0, 0, EncodeBigEndian(bytes));
  }

  void AddCall(double due) {
    const uint32_t stream = 2 * calls_.size() + 1;
    // The first call adds its headers to HPACK's table, and the others name
    // them.
    AddFrame(kHeaders, kEndHeaders, stream,
             calls_.empty()
                 ? "\x83\x86\x44\x19/paramo.v1.Serving/Lookup\x41\x01s\x5f\x10"
                   "application/grpc\x40\x0cgrpc-timeout\x02"
                   "1S"
                 : "\x83\x86\xc1\xc0\xbf\xbe");
    const std::vector<uint64_t> keys = load_.DrawKeys(random_);
    request_.mutable_tables(0)->mutable_keys()->Assign(keys.begin(),
                                                       keys.end());
    std::string message = '\0' + EncodeBigEndian(request_.ByteSizeLong());
    request_.AppendToString(&message);
    AddFrame(kData, kEndStream, stream, message);
    calls_.push_back({due});
    ++load_.busy;
  }

  // Returns false if the server has closed the connection.
  bool Exchange() {
    pollfd event = {socket_.get(), POLLIN, 0};
    if (!output_.empty()) {
      const ssize_t sent =
          ::send(event.fd, output_.data(), output_.size(), MSG_DONTWAIT);
      output_.erase(0, std::max<ssize_t>(sent, 0));
    }
    if (load_.rate == 0 && output_.empty()) ::poll(&event, 1, -1);
    char bytes[128 << 10];
    const ssize_t size = ::recv(event.fd, bytes, sizeof bytes, MSG_DONTWAIT);
    if (size > 0) ReadFrames(input_.append(bytes, size));
    return size != 0;
  }

  void ReadFrames(absl::string_view rest) {
    const double now = load_.Elapsed();
    uint32_t data_bytes = 0;
    while (rest.size() >= kHeaderBytes) {
      const uint32_t size = ParseBigEndian(rest.substr(0, 3));
      if (rest.size() < kHeaderBytes + size) break;
      const uint8_t type = rest[3];
      const uint8_t flags = rest[4];
      const uint32_t stream = ParseBigEndian(rest.substr(5, 4));
      rest.remove_prefix(kHeaderBytes + size);
      if (type == kSettings && flags == 0) {
        AddFrame(kSettings, kAck, 0, "");
      } else if (type == kData) {
        calls_[stream / 2].code = grpc::OK;
        data_bytes += size;
      } else if (type == kHeaders && (flags & kEndStream) != 0) {
        Call& call = calls_[stream / 2];
        call.latency = now - call.due;
        --load_.busy;
      }
    }
    input_.erase(0, input_.size() - rest.size());
    if (data_bytes != 0) AddWindow(data_bytes);
  }

  Load& load_;
  const paramo::Descriptor socket_{::socket(AF_INET, SOCK_STREAM, 0)};
  std::mt19937_64 random_{std::random_device{}()};
  paramo::v1::LookupRequest request_;
  std::deque<Call> calls_;
  std::string output_ = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
  std::string input_;
};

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
  if (words[2] == "http2") return FrameCaller(load).Run() ? 0 : 1;
  return (words[2] == "sdk" ? SendWithSdk : SendWithGrpc)(load) ? 0 : 1;
}
