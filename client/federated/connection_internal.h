// Calls service Federations at whichever coordinator leads. Unlike Control, it
// allows long polls and slow transfers, and can be interrupted during a call.
#pragma once

#include <atomic>
#include <deque>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/transport/client/control_channel.h"
#include "paramo/federated.h"
#include "paramo/v1/federated.pb.h"

namespace paramo::federated {

// Threads: any.
class Connection {
 public:
  using Message = google::protobuf::Message;

  static absl::StatusOr<std::unique_ptr<Connection>> Open(
      FederationOptions options);

  const FederationOptions& options() const { return options_; }
  size_t coordinators() const { return channels_.size(); }

  // Retries until the options' timeout.
  absl::Status Call(const char* method, const Message& request, Message& reply);
  // Tries one coordinator. If it is unavailable, later calls try the next.
  absl::Status CallOnce(const char* method, const Message& request,
                        Message& reply, absl::Duration timeout,
                        const std::function<bool()>& interrupted);
  // Errors: CANCELLED
  absl::Status Sleep(absl::Duration time) const;

  // `request` selects the model. Returns its version.
  absl::StatusOr<uint64_t> FetchModel(v1::FetchModelRequest request,
                                      FederatedModel& model);

 private:
  Connection() = default;

  FederationOptions options_;
  std::deque<ControlChannel> channels_;
  std::atomic<size_t> current_ = 0;   // index into channels_
  std::atomic<size_t> answered_ = 0;  // the channel of the last success
};

// Sets `chunk` to the part of `values` that starts at value `offset`.
void CopyChunk(std::span<const std::byte> values, size_t offset,
               std::string& chunk);

Status PublicStatus(const absl::Status& status);

template <typename T>
Result<T> PublicResult(absl::StatusOr<T> result) {
  if (!result.ok()) return PublicStatus(result.status());
  return *std::move(result);
}

}  // namespace paramo::federated
