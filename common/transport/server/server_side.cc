// One call beside the data plane, as the server sees it (side_call.h):
//
//   accepted -> reading the request -> handler -> writing, one at a time
//            -> finishing -> over (the "done" tag): released when nothing is
//                                                   outstanding
#include <memory>
#include <string>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/transport/byte_buffer.h"
#include "common/transport/completion.h"
#include "common/transport/grpc_time.h"
#include "common/transport/server/server_internal.h"

namespace paramo {
namespace {

grpc::ByteBuffer ToBytes(const SideCall::Bytes& message) {
  using Bytes = SideCall::Bytes;
  const grpc::Slice slice(
      const_cast<char*>(message->data()), message->size(),
      [](void* held) { delete static_cast<Bytes*>(held); }, new Bytes(message));
  return grpc::ByteBuffer(&slice, 1);
}

class ServerSide final : public SideCall,
                         public std::enable_shared_from_this<ServerSide> {
 public:
  ServerSide(ServerLoop& loop, RawSideService& service, size_t method)
      : loop_(loop),
        service_(service),
        method_(method),
        parts_(std::make_unique<Parts>(loop.live)) {}

  void Accept() {
    parts_->context.AsyncNotifyWhenDone(over_op_.Start(shared_from_this()));
    service_.Request(method_, parts_->context, parts_->stream, *loop_.queue,
                     accept_op_.Start(shared_from_this()));
  }

  void Send(Bytes message, std::function<void(bool ok)> sent) override {
    Parts* parts = Use();
    if (parts == nullptr) return sent(false);
    sent_ = std::move(sent);
    parts->stream.Write(ToBytes(message), write_op_.Start(shared_from_this()));
  }
  void Finish(const absl::Status& status, Bytes last) override {
    Parts* parts = Use();
    if (parts == nullptr) return;
    void* tag = finish_op_.Start(shared_from_this());
    if (last == nullptr) {
      parts->stream.Finish(ToGrpc(status), tag);
    } else {
      parts->stream.WriteAndFinish(ToBytes(last), grpc::WriteOptions(),
                                   ToGrpc(status), tag);
    }
  }
  void WhenOver(std::function<void()> over) override {
    when_over_ = std::move(over);
  }
  const tls::Identity& identity() const override { return identity_; }
  absl::Duration timeout() const override { return timeout_; }

 private:
  // The gRPC side, gone when nothing of it is outstanding any more.
  struct Parts {
    explicit Parts(LiveCalls& live) : token(live) {}
    LiveCalls::Token token;  // first, so that it goes last
    grpc::ServerContext context;
    RawSideService::Stream stream{&context};
    grpc::ByteBuffer incoming;
  };

  void OnAccepted(bool ok) {
    if (!ok) {  // the server is shutting down, and no call came
      over_op_.Abandon();
      MutexLock lock(mu_);
      parts_.reset();
      return;
    }
    AcceptSide(loop_, service_, method_);
    if (Parts* parts = Use()) {
      identity_ = CallerOf(parts->context);
      parts->stream.Read(&parts->incoming, read_op_.Start(shared_from_this()));
    }
  }
  void OnRead(bool ok) {
    if (ok) {
      timeout_ = TimeUntil(parts_->context.raw_deadline());
      service_.method(method_).handler(shared_from_this(),
                                       ToRope(parts_->incoming).Flatten());
    } else {
      Finish(absl::InvalidArgumentError("a call without a request"), nullptr);
    }
    Done();
  }
  void OnWritten(bool ok) {
    std::exchange(sent_, nullptr)(ok);
    Done();
  }
  void OnFinished(bool) { Done(); }
  void OnOver(bool) {
    {
      MutexLock lock(mu_);
      over_ = true;
    }
    if (when_over_) std::exchange(when_over_, nullptr)();
    Release();
  }

  // For an operation to be started; null when the call is over.
  Parts* Use() {
    MutexLock lock(mu_);
    if (over_ || parts_ == nullptr) return nullptr;
    ++outstanding_;
    return parts_.get();
  }
  void Done() {
    {
      MutexLock lock(mu_);
      --outstanding_;
    }
    Release();
  }
  void Release() {
    std::unique_ptr<Parts> released;
    MutexLock lock(mu_);
    if (over_ && outstanding_ == 0) released = std::move(parts_);
  }

  ServerLoop& loop_;
  RawSideService& service_;
  const size_t method_;
  tls::Identity identity_;
  absl::Duration timeout_;
  std::function<void(bool)> sent_;   // of the write outstanding
  std::function<void()> when_over_;  // set before OnRead has returned

  Operation<ServerSide> accept_op_{&ServerSide::OnAccepted};
  Operation<ServerSide> read_op_{&ServerSide::OnRead};
  Operation<ServerSide> write_op_{&ServerSide::OnWritten};
  Operation<ServerSide> finish_op_{&ServerSide::OnFinished};
  Operation<ServerSide> over_op_{&ServerSide::OnOver};

  Mutex mu_;
  std::unique_ptr<Parts> parts_;  // as in ServerUnary
  int outstanding_ ABSL_GUARDED_BY(mu_) = 0;
  bool over_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace

RawSideService::RawSideService(const SideService& service)
    : methods_(service.methods) {
  for (size_t i = 0; i < methods_.size(); ++i) {
    methods_[i].name = absl::StrCat("/", service.name, "/", methods_[i].name);
    AddMethod(new grpc::internal::RpcServiceMethod(
        methods_[i].name.c_str(), grpc::internal::RpcMethod::BIDI_STREAMING,
        nullptr));
    MarkMethodRaw(static_cast<int>(i));
  }
}

void RawSideService::Request(size_t index, grpc::ServerContext& context,
                             Stream& stream, grpc::ServerCompletionQueue& queue,
                             void* tag) {
  RequestAsyncBidiStreaming(static_cast<int>(index), &context, &stream, &queue,
                            &queue, tag);
}

void AcceptSide(ServerLoop& loop, RawSideService& service, size_t method) {
  std::make_shared<ServerSide>(loop, service, method)->Accept();
}

}  // namespace paramo
