#include <grpcpp/generic/generic_stub.h>
#include <grpcpp/grpcpp.h>
#include <grpcpp/impl/codegen/proto_utils.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cstdio>
#include <cstdlib>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/federated/connection_internal.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/federated/limits.h"
#include "common/tls/credentials.h"
#include "common/transport/address.h"
#include "common/transport/grpc_time.h"
#include "common/transport/tune.h"

namespace paramo::federated {
namespace {

// Enough for a chunk of 2 MiB at 300 kbit/s.
constexpr absl::Duration kCallTimeout = absl::Minutes(1);
constexpr absl::Duration kRetryDelayMax = absl::Milliseconds(500);
constexpr absl::Duration kWarnAfter = absl::Seconds(5);

// The main thread reacts to Ctrl-C. A process that simulates a thousand sites
// cannot afford to wake all of its threads that often.
absl::Duration InterruptPeriod() {
  return absl::Milliseconds(syscall(SYS_gettid) == getpid() ? 80 : 2000);
}

std::string Variable(const char* name) {
  const char* value = std::getenv(name);
  return value != nullptr ? value : "";
}

}  // namespace

absl::StatusOr<std::unique_ptr<Connection>> Connection::Open(
    FederationOptions options) {
  if (options.addresses.empty()) options.addresses = Variable("PARAMO_ADDRESS");
  if (options.addresses.empty()) {
    return absl::InvalidArgumentError(
        "no address is given; pass the coordinator's host:port or set "
        "PARAMO_ADDRESS");
  }
  PARAMO_ASSIGN_OR_RETURN(const auto addresses,
                          ParseAddressList(options.addresses));
  PARAMO_ASSIGN_OR_RETURN(const auto credentials,
                          tls::Credentials::Open(options.tls_dir.value_or(
                              Variable("PARAMO_TLS_DIR"))));
  KeepMemory();
  if (!options.interrupted) options.interrupted = [] { return false; };
  if (!options.log) {
    options.log = [](const std::string& line) {
      std::fprintf(stderr, "paramo: %s\n", line.c_str());
    };
  }
  std::unique_ptr<Connection> connection(new Connection);
  connection->options_ = std::move(options);
  for (const Address& address : addresses) {
    connection->channels_.emplace_back(address.ToString(), credentials);
  }
  return connection;
}

absl::Status Connection::Call(const char* method, const Message& request,
                              Message& reply) {
  const SteadyClock clock;
  const absl::Duration start = clock.Now();
  const absl::Duration timeout = absl::FromChrono(options_.timeout);
  size_t unsupported = 0;
  bool warned = false;
  while (true) {
    absl::Status status = CallOnce(
        method, request, reply, std::min(kCallTimeout, timeout + kLongPollMax),
        options_.interrupted);
    unsupported = absl::IsUnimplemented(status) ? unsupported + 1 : 0;
    if (unsupported == channels_.size()) {
      return absl::FailedPreconditionError(absl::StrCat(
          options_.addresses,
          " is not a coordinator, or runs a release that is too old; give the "
          "coordinator's address, or upgrade the cluster"));
    }
    if (unsupported == 0 && !absl::IsUnavailable(status)) return status;
    const absl::Duration waited = clock.Now() - start;
    if (waited >= timeout) return Annotate(status, options_.addresses);
    if (waited >= kWarnAfter && !std::exchange(warned, true)) {
      options_.log(absl::StrCat("retrying ", options_.addresses, ": ",
                                status.message()));
    }
    PARAMO_RETURN_IF_ERROR(Sleep(std::min(waited, kRetryDelayMax)));
  }
}

absl::Status Connection::CallOnce(const char* method, const Message& request,
                                  Message& reply, absl::Duration timeout,
                                  const std::function<bool()>& interrupted) {
  size_t index = current_;
  ControlChannel& channel = channels_[index];
  grpc::CompletionQueue queue;
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(timeout));
  const std::string path = absl::StrCat("/paramo.v1.Federations/", method);
  const auto call = grpc::TemplatedGenericStub<Message, Message>(channel.Get())
                        .PrepareUnaryCall(&context, path, request, &queue);
  grpc::Status result;
  call->StartCall();
  call->Finish(&reply, &result, this);
  void* tag = nullptr;
  bool ok = false;
  bool stopped = false;
  while (queue.AsyncNext(&tag, &ok, GrpcDeadline(InterruptPeriod())) ==
         grpc::CompletionQueue::TIMEOUT) {
    stopped = stopped || interrupted();
    // A hung coordinator is abandoned once a heartbeat has found the leader.
    const bool moved = current_ != index && current_ == answered_;
    if (stopped || moved) context.TryCancel();
  }
  if (stopped) return absl::CancelledError("interrupted");
  absl::Status status =
      channel.Report({static_cast<absl::StatusCode>(result.error_code()),
                      result.error_message()});
  if (status.ok()) answered_ = current_ = index;
  if (absl::IsDeadlineExceeded(status) || absl::IsCancelled(status)) {
    status = absl::UnavailableError(status.message());
  }
  if (absl::IsUnavailable(status) || absl::IsUnimplemented(status)) {
    current_.compare_exchange_strong(index, (index + 1) % channels_.size());
  }
  return status;
}

absl::Status Connection::Sleep(absl::Duration time) const {
  for (; time > absl::ZeroDuration(); time -= InterruptPeriod()) {
    absl::SleepFor(std::min(time, InterruptPeriod()));
    if (options_.interrupted()) return absl::CancelledError("interrupted");
  }
  return absl::OkStatus();
}

absl::StatusOr<uint64_t> Connection::FetchModel(v1::FetchModelRequest request,
                                                FederatedModel& model) {
  const bool with_layout = request.with_layout();
  request.set_federation(options_.name);
  v1::ModelChunk chunk;
  for (size_t offset = 0;;) {
    const uint64_t version = chunk.version();
    request.set_offset(offset);
    request.set_with_layout(with_layout && offset == 0);
    PARAMO_RETURN_IF_ERROR(Call("FetchModel", request, chunk));
    if (offset != 0 && chunk.version() != version) {
      offset = 0;
      continue;
    }
    const size_t count = chunk.values().size() / sizeof(float);
    if (count == 0 || offset + count > chunk.parameters() ||
        chunk.parameters() > kParametersMax) {
      return absl::DataLossError("the coordinator sent a malformed model");
    }
    if (offset == 0) {
      model.round = chunk.round();
      model.layout = chunk.layout();
      model.description = chunk.description();
    }
    model.values.resize(chunk.parameters());
    std::memcpy(&model.values[offset], chunk.values().data(),
                count * sizeof(float));
    offset += count;
    if (offset == model.values.size()) return chunk.version();
  }
}

void CopyChunk(std::span<const std::byte> values, size_t offset,
               std::string& chunk) {
  values = values.subspan(std::min(values.size(), offset * sizeof(float)));
  chunk.assign(reinterpret_cast<const char*>(values.data()),
               std::min(values.size(), kChunkValues * sizeof(float)));
}

Status PublicStatus(const absl::Status& status) {
  if (status.ok()) return {};
  ErrorDetails details;
  details.message = std::string(status.message());
  details.action = "federation request";
  details.hint = "see docs/strategies/federated.md";
  return {static_cast<Code>(status.code()), std::move(details)};
}

}  // namespace paramo::federated
