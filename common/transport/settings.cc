#include "common/transport/settings.h"

#include <grpc/compression.h>
#include <grpc/grpc.h>
#include <grpcpp/server_builder.h>
#include <grpcpp/support/channel_arguments.h>
#include <grpcpp/version_info.h>

#include <cstdlib>
#include <memory>
#include <string>
#include <utility>

#include "absl/base/internal/sysinfo.h"
#include "common/base/limits.h"
#include "common/transport/grpc_tls.h"

#if GRPC_CPP_VERSION_MINOR >= 65
#include "absl/flags/commandlineflag.h"
#include "absl/flags/reflection.h"
#endif

namespace paramo {
namespace {

// gRPC's framing and a Request's own headers come on top of the payload that
// kMessageBytesMax speaks of.
constexpr size_t kMessageSlackBytes = 64 << 10;

// Either end asks for a sign of life after this much silence, also when no
// call is open, and gives the connection up when none comes.
constexpr int kKeepaliveTimeMs = 30'000;
constexpr int kKeepaliveTimeoutMs = 20'000;
// The least time between two pings of a client that the server tolerates; well
// below kKeepaliveTimeMs, or it would answer too_many_pings and hang up.
constexpr int kPingIntervalMinMs = 10'000;

// The minimum time between two lookups of a name. With gRPC's default of 30 s,
// a peer that restarts at another IP address is lost for that long.
constexpr int kLookupIntervalMinMs = 1'000;

// Settings of both ends, as name and value, so that they cannot differ.
// Frames of 16 MB (the most HTTP/2 allows) and reads of 256 KB save CPU time
// per byte; the bandwidth probe opens the window; zero-copy sends cost more
// than they save below 100 Gb/s. Compression is off, and an inbound compressed
// message is refused (UNIMPLEMENTED): 1 MB of gzip inflates to 1 GB before any
// receive limit is looked at.
constexpr std::pair<const char*, int> kBothEnds[] = {
    {GRPC_ARG_HTTP2_MAX_FRAME_SIZE, (16 << 20) - 1},
    {GRPC_ARG_TCP_READ_CHUNK_SIZE, kReadChunkBytes},
    {GRPC_ARG_TCP_MAX_READ_CHUNK_SIZE, kReadChunkBytes},
    {GRPC_ARG_HTTP2_BDP_PROBE, 1},
    {GRPC_ARG_TCP_TX_ZEROCOPY_ENABLED, 0},
    {GRPC_COMPRESSION_CHANNEL_ENABLED_ALGORITHMS_BITSET,
     1 << GRPC_COMPRESS_NONE},
    {GRPC_ARG_KEEPALIVE_TIME_MS, kKeepaliveTimeMs},
    {GRPC_ARG_KEEPALIVE_TIMEOUT_MS, kKeepaliveTimeoutMs},
    {GRPC_ARG_KEEPALIVE_PERMIT_WITHOUT_CALLS, 1},
    {GRPC_ARG_HTTP2_MAX_PINGS_WITHOUT_DATA, 0},
    {GRPC_ARG_MAX_METADATA_SIZE, kMetadataBytesMax},
    // Later releases than 1.51 also need these two for the same limits.
    {"grpc.absolute_max_metadata_size", kMetadataBytesMax},
    {"grpc.http2.ping_timeout_ms", kKeepaliveTimeoutMs},
};

#if GRPC_CPP_VERSION_MINOR >= 65
// gRPC's EventEngine reads sockets on its own threads, which then wake ours.
// Without the EventEngine, the thread that waits for a message reads it. Unlike
// the environment variable, the flag does not affect other copies of gRPC.
[[gnu::constructor]] void PollInWaitingThreads() {
  absl::CommandLineFlag* flag = absl::FindCommandLineFlag("grpc_experiments");
  if (flag == nullptr || std::getenv("GRPC_EXPERIMENTS") != nullptr) return;
  std::string error;
  flag->ParseFrom("-event_engine_client,-event_engine_listener", &error);
}
#endif

int MessageLimit(size_t message_bytes_max) {
  return static_cast<int>(message_bytes_max + kMessageSlackBytes);
}

}  // namespace

void KeepGrpcInitialised() {
  [[maybe_unused]] static grpc_channel* const kept = [] {
    // Abseil otherwise does this in the first contended lock, and overwrites
    // errno. gRPC 1.51 takes a lock between connect() and reading errno, so one
    // of several simultaneous connections would fail with ENOENT.
    absl::base_internal::NominalCPUFrequency();
    grpc_init();
    // This channel never connects, but it keeps gRPC's event engine. Without a
    // channel, the engine's detached threads end and free their OpenSSL state,
    // which OpenSSL also frees when the process exits.
    return grpc_lame_client_channel_create("unused", GRPC_STATUS_UNAVAILABLE,
                                           "unused");
  }();
}

void ApplyServerSettings(grpc::ServerBuilder& builder, size_t message_bytes_max,
                         absl::Duration handshake_timeout) {
  for (const auto& setting : kBothEnds)
    builder.AddChannelArgument(setting.first, setting.second);
  builder.SetMaxReceiveMessageSize(MessageLimit(message_bytes_max));
  builder.SetMaxSendMessageSize(-1);  // what we send, we have bounded
  builder.AddChannelArgument(
      GRPC_ARG_SERVER_HANDSHAKE_TIMEOUT_MS,
      static_cast<int>(absl::ToInt64Milliseconds(handshake_timeout)));
  builder.AddChannelArgument(GRPC_ARG_MAX_CONCURRENT_STREAMS,
                             kConcurrentStreamsMax);
  builder.AddChannelArgument(
      GRPC_ARG_HTTP2_MIN_RECV_PING_INTERVAL_WITHOUT_DATA_MS,
      kPingIntervalMinMs);
  // Later releases than 1.51 cancel calls once 1,000 wait for a thread, which
  // happens when all workers of a large job call at once.
  for (const char* name : {"grpc.server.max_pending_requests",
                           "grpc.server.max_pending_requests_hard_limit"}) {
    builder.AddChannelArgument(name, static_cast<int>(kConnectionsMax));
  }
  // Two servers sharing a port by accident would each get half of the calls.
  builder.AddChannelArgument(GRPC_ARG_ALLOW_REUSEPORT, 0);
}

void ApplyClientSettings(grpc::ChannelArguments& arguments,
                         size_t message_bytes_max,
                         absl::Duration connect_timeout) {
  for (const auto& setting : kBothEnds)
    arguments.SetInt(setting.first, setting.second);
  arguments.SetMaxReceiveMessageSize(MessageLimit(message_bytes_max));
  arguments.SetMaxSendMessageSize(-1);
  // gRPC's own name for the time that one connection attempt may take.
  arguments.SetInt(
      GRPC_ARG_MIN_RECONNECT_BACKOFF_MS,
      static_cast<int>(absl::ToInt64Milliseconds(connect_timeout)));
  // A TCP connection of its own for every channel, never one shared with
  // another channel to the same address.
  arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
  // Retries are ours: only we know which requests may be sent twice.
  arguments.SetInt(GRPC_ARG_ENABLE_RETRIES, 0);
  arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  arguments.SetInt(GRPC_ARG_DNS_MIN_TIME_BETWEEN_RESOLUTIONS_MS,
                   kLookupIntervalMinMs);
}

std::shared_ptr<grpc::Channel> MakeControlChannel(
    const std::string& address, const tls::CredentialsPtr& tls) {
  KeepGrpcInitialised();
  grpc::ChannelArguments arguments;
  ApplyClientSettings(arguments, kControlMessageBytesMax,
                      absl::Milliseconds(kHandshakeTimeoutMs));
  arguments.SetInt(GRPC_ARG_INITIAL_RECONNECT_BACKOFF_MS, kReconnectMinMs);
  arguments.SetInt(GRPC_ARG_MAX_RECONNECT_BACKOFF_MS, kReconnectMaxMs);
  return DialNode(address, arguments, tls);
}

}  // namespace paramo
