#include "common/transport/client/state_reader.h"

#include <grpcpp/generic/generic_stub.h>
#include <grpcpp/grpcpp.h>

#include <string>
#include <utility>
#include <vector>

#include "common/base/limits.h"
#include "common/base/mutex.h"
#include "common/transport/client/client_loop.h"
#include "common/transport/client/data_client.h"
#include "common/transport/client/state_delta.h"
#include "common/transport/client/stream_inbox_internal.h"
#include "paramo/v1/control.pb.h"

namespace paramo {
namespace {

// What a thread has asked of gRPC and waits for, one at a time.
class Step final : public Completion {
 public:
  void* tag() { return static_cast<Completion*>(this); }

  void Complete(bool ok) override {
    MutexLock lock(mu_);
    ok_ = ok;
    over_ = true;
    changed_.NotifyOne();
  }
  // How it ended.
  bool Wait() {
    MutexLock lock(mu_);
    while (!over_) changed_.Wait(mu_);
    over_ = false;
    return ok_;
  }

 private:
  Mutex mu_;
  CondVar changed_;
  bool over_ ABSL_GUARDED_BY(mu_) = false;
  bool ok_ ABSL_GUARDED_BY(mu_) = false;
};

grpc::ByteBuffer ToBytes(v1::WatchRequest request) {
  request.set_accept_deltas(true);
  const grpc::Slice slice(request.SerializeAsString());
  return grpc::ByteBuffer(&slice, 1);
}

}  // namespace

// The bytes of a state are looked at before a state is made of them. (A client
// that took a damaged version for a newer one would not believe a later state
// any more.)
struct StateReader::Impl {
  Impl(ClientLoop& loop, std::shared_ptr<grpc::Channel> channel,
       grpc::ClientContext& context, const v1::WatchRequest& request)
      : live(loop.live()),
        context(context),
        request(ToBytes(request)),
        stub(std::move(channel)),
        stream(stub.PrepareCall(&context, "/paramo.v1.Cluster/Watch",
                                loop.queue())) {}

  bool Start() {
    started = true;
    stream->StartCall(step.tag());
    if (!step.Wait()) return false;
    stream->WriteLast(request, grpc::WriteOptions(), step.tag());
    return step.Wait();
  }

  // Leaves the decoder unchanged if a message is damaged.
  bool TrySkipToLast(const std::vector<std::string>& messages,
                     v1::ClusterState& state) {
    StateDecoder ahead = decoder;
    for (size_t i = 0; i + 1 < messages.size(); ++i) {
      if (!ahead.Skip(messages[i])) return false;
    }
    if (!ahead.Decode(messages.back(), state)) return false;
    decoder = std::move(ahead);
    return true;
  }

  const LiveCalls::Token live;  // first, so that it goes last
  grpc::ClientContext& context;
  const grpc::ByteBuffer request;
  grpc::GenericStub stub;
  const std::unique_ptr<grpc::GenericClientAsyncReaderWriter> stream;
  Step step;
  StreamInbox inbox{*stream, kControlMessageBytesMax};
  StateDecoder decoder;
  bool started = false;
  bool damaged = false;
};

StateReader::StateReader(ClientExecutor& executor,
                         std::shared_ptr<grpc::Channel> channel,
                         grpc::ClientContext& context,
                         const v1::WatchRequest& request)
    : impl_(new Impl(executor.loop(), std::move(channel), context, request)) {}

StateReader::~StateReader() = default;

bool StateReader::Read(v1::ClusterState& state) {
  if (!impl_->started && !impl_->Start()) return false;
  if (impl_->damaged) return false;
  std::vector<std::string> messages = impl_->inbox.TakeAll();
  if (messages.size() > 1 && impl_->TrySkipToLast(messages, state)) return true;
  // The states before a damaged message still count.
  bool has_state = false;
  for (std::string& message : messages) {
    v1::ClusterState next;
    impl_->damaged = !impl_->decoder.Decode(std::move(message), next);
    if (impl_->damaged) break;
    state = std::move(next);
    has_state = true;
  }
  if (impl_->damaged) impl_->context.TryCancel();
  return has_state;
}

absl::Status StateReader::Finish() {
  impl_->inbox.Stop();
  grpc::Status status;
  impl_->stream->Finish(&status, impl_->step.tag());
  (void)impl_->step.Wait();
  if (impl_->damaged) {
    return absl::DataLossError("the cluster's state was damaged on the way");
  }
  return absl::Status(static_cast<absl::StatusCode>(status.error_code()),
                      status.error_message());
}

}  // namespace paramo
