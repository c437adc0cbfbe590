// Services beside the data plane, over a real connection.
#include "common/transport/server/side_call.h"

#include <grpcpp/generic/generic_stub.h>
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>

#include <memory>
#include <string>

#include "absl/strings/str_cat.h"
#include "absl/synchronization/notification.h"
#include "common/transport/byte_buffer.h"
#include "tests/integration/transport/transport_testing.h"

namespace paramo {
namespace {

class SideCallTest : public ::testing::Test {
 protected:
  // A stream, by hand; every step waits.
  class Call {
   public:
    Call(int port, const std::string& method)
        : stub_(grpc::CreateChannel(absl::StrCat("127.0.0.1:", port),
                                    grpc::InsecureChannelCredentials())) {
      stream_ = stub_.PrepareCall(&context_, method, &queue_);
      stream_->StartCall(nullptr);
      EXPECT_TRUE(Next());
    }
    void Write(const std::string& request) {
      stream_->Write(ToByteBuffer(ToMessage(request)), nullptr);
      EXPECT_TRUE(Next());
    }
    void WritesDone() {
      stream_->WritesDone(nullptr);
      EXPECT_TRUE(Next());
    }
    // "none" when there is no more.
    std::string Read() {
      grpc::ByteBuffer message;
      stream_->Read(&message, nullptr);
      return Next() ? ToRope(message).Flatten() : "none";
    }
    grpc::StatusCode Finish() {
      grpc::Status status;
      stream_->Finish(&status, nullptr);
      EXPECT_TRUE(Next());
      return status.error_code();
    }
    void Cancel() { context_.TryCancel(); }

   private:
    bool Next() {
      void* tag;
      bool ok = false;
      EXPECT_TRUE(queue_.Next(&tag, &ok));
      return ok;
    }
    grpc::GenericStub stub_;
    grpc::ClientContext context_;
    grpc::CompletionQueue queue_;
    std::unique_ptr<grpc::GenericClientAsyncReaderWriter> stream_;
  };

  static std::unique_ptr<DataServer> Serve(SideService service) {
    DataServer::Options options;
    options.side = {std::move(service)};
    return StartServer(std::move(options));
  }
};

constexpr char kWatchHealth[] = "/grpc.health.v1.Health/Watch";

TEST_F(SideCallTest, HealthIsWatched) {
  auto server = StartServer(Echo);
  Call call(server->port(), kWatchHealth);
  call.Write("");
  EXPECT_EQ(call.Read(), "\x08\x01");  // SERVING
  server->SetServing(false);
  EXPECT_EQ(call.Read(), "\x08\x02");  // NOT_SERVING
  server->Shutdown();
  EXPECT_EQ(call.Read(), "none");
  EXPECT_EQ(call.Finish(), grpc::StatusCode::UNAVAILABLE);
}

TEST_F(SideCallTest, HealthOfAnUnknownServiceMayBecomeKnown) {
  auto server = StartServer(Echo);
  Call call(server->port(), kWatchHealth);
  call.Write("\x0a\x01x");             // HealthCheckRequest{service = "x"}
  EXPECT_EQ(call.Read(), "\x08\x03");  // SERVICE_UNKNOWN
  call.Cancel();
  EXPECT_EQ(call.Finish(), grpc::StatusCode::CANCELLED);
}

TEST_F(SideCallTest, ACallWithoutARequestIsRefused) {
  auto server = StartServer(Echo);
  Call call(server->port(), kWatchHealth);
  call.WritesDone();
  EXPECT_EQ(call.Read(), "none");
  EXPECT_EQ(call.Finish(), grpc::StatusCode::INVALID_ARGUMENT);
}

TEST_F(SideCallTest, AnAnswerForAClientThatLeftGoesNowhere) {
  std::shared_ptr<SideCall> unanswered;
  absl::Notification asked;
  absl::Notification left;
  auto server =
      Serve({"test.Slow",
             {{"Ask", [&](std::shared_ptr<SideCall> call, const std::string&) {
                 call->WhenOver([&] { left.Notify(); });
                 unanswered = std::move(call);
                 asked.Notify();
               }}}});
  Call call(server->port(), "/test.Slow/Ask");
  call.Write("?");
  asked.WaitForNotification();
  call.Cancel();
  left.WaitForNotification();
  bool sent = true;
  unanswered->Send(std::make_shared<const std::string>("late"),
                   [&](bool ok) { sent = ok; });
  EXPECT_FALSE(sent);
  unanswered->Finish(absl::OkStatus());
  EXPECT_EQ(call.Finish(), grpc::StatusCode::CANCELLED);
}

TEST_F(SideCallTest, ReflectionNamesEachService) {
  DataServer::Options options;
  options.side = {{"test.One", {{"Ask", nullptr}}}};
  options.reflection = true;
  auto server = StartServer(std::move(options));
  Call call(server->port(),
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo");
  call.Write(std::string("\x3a\x00", 2));  // {list_services = ""}
  const std::string services = call.Read();
  EXPECT_NE(services.find("test.One"), std::string::npos);
  EXPECT_NE(services.find("grpc.health.v1.Health"), std::string::npos);
  call.WritesDone();
  EXPECT_EQ(call.Finish(), grpc::StatusCode::OK);
}

}  // namespace
}  // namespace paramo
