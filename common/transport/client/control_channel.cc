#include "common/transport/client/control_channel.h"

#include <grpcpp/channel.h>

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/clock/clock.h"
#include "common/tls/credentials.h"
#include "common/transport/grpc_time.h"
#include "common/transport/grpc_tls.h"
#include "common/transport/resolver.h"
#include "common/transport/settings.h"

namespace paramo {
namespace {

// How long a candidate may take to connect before the name is dialled again.
constexpr absl::Duration kRedialPeriod = absl::Seconds(2);
// A connection attempt advances only while some thread polls for it.
constexpr absl::Duration kPollTime = absl::Milliseconds(10);

bool IsReady(grpc::Channel& channel) {
  return channel.GetState(/*try_to_connect=*/false) == GRPC_CHANNEL_READY;
}

}  // namespace

ControlChannel::ControlChannel(std::string address, tls::CredentialsPtr tls)
    : address_(std::move(address)),
      has_host_name_(HasHostName(address_)),
      tls_(std::move(tls)),
      material_(tls_ == nullptr ? nullptr : tls_->Current()),
      channel_(MakeControlChannel(address_, tls_)) {}

std::shared_ptr<grpc::Channel> ControlChannel::Get() {
  const auto material = tls_ == nullptr ? nullptr : tls_->Current();
  MutexLock lock(mu_);
  if (std::exchange(material_, material) != material) {
    channel_ = MakeControlChannel(address_, tls_);
    candidate_ = nullptr;
  }
  if (candidate_ != nullptr && IsReady(*candidate_)) {
    channel_ = std::exchange(candidate_, nullptr);
  }
  return channel_;
}

// gRPC wraps the system's reason, such as "Connection refused", in three more.
static absl::Status ShortenConnectError(const absl::Status& status) {
  constexpr absl::string_view kLast = "Failed to connect to remote host";
  const absl::string_view text = status.message();
  const size_t first = text.find("failed to connect to all addresses");
  const size_t last = text.find(kLast, first);
  if (last == absl::string_view::npos) return status;
  return {status.code(), absl::StrCat(text.substr(0, first), "cannot connect",
                                      text.substr(last + kLast.size()))};
}

absl::Status ControlChannel::Report(absl::Status result) {
  if (result.ok()) {
    MutexLock lock(mu_);
    candidate_ = nullptr;
    return result;
  }
  const bool timed_out = absl::IsDeadlineExceeded(result);
  if (!timed_out && !absl::IsUnavailable(result)) return result;
  const std::shared_ptr<grpc::Channel> channel = Get();
  const bool connected = IsReady(*channel);
  const bool resolving = IsResolving(*channel, address_);
  // This is gRPC's own text; a server's explanation is passed on.
  const bool silent = timed_out && result.message() == "Deadline Exceeded";
  // The connection to a host that vanished still looks ready. If that host
  // returns, TCP may also take many seconds to retransmit.
  if (!resolving && (has_host_name_ ? timed_out || !connected : silent)) {
    Redial();
  }
  if (!timed_out || (connected && !silent)) {
    return ShortenConnectError(ExplainHandshake(result, tls_));
  }
  absl::string_view cause = result.message();
  if (silent) {
    cause = connected ? "no answer before the deadline"
                      : "no connection before the deadline";
  }
  if (resolving && !connected) cause = kNameNotResolved;
  return absl::DeadlineExceededError(absl::StrCat(address_, ": ", cause));
}

void ControlChannel::Redial() {
  const absl::Duration now = SteadyClock().Now();
  std::shared_ptr<grpc::Channel> candidate;
  {
    MutexLock lock(mu_);
    if (candidate_ != nullptr && IsResolving(*candidate_, address_)) {
      redial_at_ = now + kRedialPeriod;
    } else if (now >= redial_at_) {
      candidate_ = MakeControlChannel(address_, tls_);
      redial_at_ = now + kRedialPeriod;
    }
    candidate = candidate_;
  }
  if (candidate == nullptr) return;
  candidate->WaitForConnected(GrpcDeadline(kPollTime));
}

}  // namespace paramo
