#include "client/core/control/control.h"

#include <algorithm>
#include <utility>

#include "client/core/control/control_internal.h"
#include "common/clock/deadline.h"
#include "common/clock/reminder.h"
#include "common/routing/server_releases.h"
#include "common/transport/client/data_client.h"
#include "common/transport/client/state_reader.h"
#include "common/transport/grpc_time.h"

namespace paramo::client {
namespace {

class GrpcStateStream final : public StateStream {
 public:
  GrpcStateStream(ClientExecutor& executor, ControlChannel& channel,
                  std::string address, const v1::WatchRequest& request)
      : address_(std::move(address)),
        channel_(channel),
        reader_(executor, channel.Get(), context_, request) {}

  std::unique_ptr<v1::ClusterState> Next() override {
    auto state = std::make_unique<v1::ClusterState>();
    if (!reader_.Read(*state)) return nullptr;
    return state;
  }
  absl::Status Finish() override {
    return channel_.Report(AtAddress(address_, reader_.Finish()));
  }
  void Cancel() override { context_.TryCancel(); }

 private:
  const std::string address_;
  ControlChannel& channel_;
  grpc::ClientContext context_;
  StateReader reader_;
};

}  // namespace

Control::Control(std::vector<std::string> addresses, tls::CredentialsPtr tls,
                 const Clock& clock)
    : addresses_(std::move(addresses)), tls_(std::move(tls)), clock_(clock) {}

Control::Control(std::vector<std::string> addresses, tls::CredentialsPtr tls)
    : addresses_(std::move(addresses)), tls_(std::move(tls)) {}

Control::~Control() = default;

void Control::Close() {
  requests_.Close();
  MutexLock lock(mu_);
  if (requests_.is_idle()) channels_.clear();
}

ControlChannel& Control::ChannelTo(const std::string& address) {
  MutexLock lock(mu_);
  return channels_.try_emplace(address, address, tls_).first->second;
}

bool Control::IsResolving(const std::string& address) {
  return paramo::IsResolving(*ChannelTo(address).Get(), address);
}

// ---- Cluster state ----------------------------------------------------------

std::unique_ptr<StateStream> Control::Watch(ClientExecutor& executor,
                                            const std::string& address,
                                            uint64_t cluster_id,
                                            uint64_t after_version) {
  v1::WatchRequest request;
  request.set_cluster_id(cluster_id);
  request.set_after_version(after_version);
  return std::make_unique<GrpcStateStream>(executor, ChannelTo(address),
                                           address, request);
}

Answer<v1::ClusterState> Control::State(absl::Duration timeout) {
  const UseCount::Use use(requests_);
  PARAMO_RETURN_IF_ERROR(CheckMayRequest(use));
  const Deadline deadline(clock_, timeout);
  ClientExecutor executor(/*threads=*/1);
  v1::WatchRequest request;
  request.set_once(true);
  absl::Duration pause = kAskPauseFirst;
  LastCause errors;
  Reminder reminder(clock_);
  bool was_answered = false;
  ErrorsByAddress answers;
  while (true) {
    absl::Status last;
    for (const std::string& address : addresses_) {
      ControlChannel& channel = ChannelTo(address);
      if (addresses_.size() > 1 &&
          !IsConnected(*channel.Get(), deadline.Within(kConnectTime))) {
        last = errors.Explain(ConnectError(channel, address));
        continue;
      }
      grpc::ClientContext context;
      context.set_deadline(
          GrpcDeadline(AttemptTime(addresses_.size(), deadline, slack())));
      StateReader reader(executor, channel.Get(), context, request);
      auto state = std::make_unique<v1::ClusterState>();
      if (reader.Read(*state)) {
        context.TryCancel();
        (void)reader.Finish();
        PARAMO_RETURN_IF_ERROR(CheckServerReleases(*state));
        return state;
      }
      const absl::Status ended = reader.Finish();
      const bool is_answer =
          !absl::IsDeadlineExceeded(ended) &&
          channel.Get()->GetState(/*try_to_connect=*/false) ==
              GRPC_CHANNEL_READY;
      was_answered |= is_answer;
      last = errors.Explain(channel.Report(AtAddress(address, ended)));
      if (is_answer) answers.Note(address, last);
    }
    if (!absl::IsUnavailable(last) && !absl::IsDeadlineExceeded(last)) {
      return last;
    }
    if (!deadline.SleepBeforeRetry(pause)) {
      return was_answered ? answers.AddTo(last)
                          : WithLead(kNobodyAnswered, last);
    }
    if (retry_log_ && reminder.TakeDue()) retry_log_(answers.AddTo(last));
    pause = std::min(pause * 2, kAskPauseMax);
  }
}

}  // namespace paramo::client
