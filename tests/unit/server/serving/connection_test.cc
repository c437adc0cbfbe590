// One connection of a server, on a local socket and with a fake clock.
#include "server/rpc/connection.h"

#include <gtest/gtest.h>
#include <sys/socket.h>

#include <array>
#include <map>
#include <memory>
#include <random>
#include <string>
#include <utility>
#include <vector>

#include "common/base/check.h"
#include "tests/unit/server/serving/http2_client.h"

namespace paramo::rpc {
namespace {

// "/echo" returns the timeout and the request, "/fail" returns the request as
// an error, and "/hold" leaves the call to the test.
class ClientConnectionTest : public testing::Test {
 protected:
  ClientConnectionTest() {
    methods_["/fail"].handler = [](const auto& call, const auto& request) {
      call->Finish(absl::NotFoundError(request));
    };
    methods_["/echo"].handler = [](const auto& call, const auto& request) {
      const auto timeout = absl::ToInt64Milliseconds(call->timeout());
      call->Finish(absl::OkStatus(), std::make_shared<std::string>(
                                         absl::StrCat(timeout, "m", request)));
    };
    methods_["/hold"].handler = [this](auto call, const auto&) {
      call->WhenOver([this] { ++ended_; });
      held_ = std::move(call);
    };
    Connect();
  }

  void Connect() {
    std::array<int, 2> ends = {};
    PARAMO_CHECK(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0,
                              ends.data()) == 0);
    socket_ = Descriptor(ends[0]);
    server_ = std::make_unique<ClientConnection>(
        ClientConnection::Options{
            {methods_, clock_, budget_, 1 << 20, budget_, dropped_},
            nullptr,
            absl::Hours(1)},
        Descriptor(ends[1]), Caller{mailbox_});
  }

  // One turn of the event loop. Returns whether the client received anything.
  bool Turn(absl::string_view input) {
    if (server_ == nullptr) return false;
    EXPECT_EQ(::send(socket_.get(), input.data(), input.size(), MSG_NOSIGNAL),
              std::ssize(input));
    absl::Status status =
        server_->Read(scratch_, std::exchange(polled_at_, clock_.Now()));
    Mailbox::Contents mail;
    mailbox_->Take(mail);
    for (Reply& reply : mail.replies) {
      server_->session().Deliver(std::move(reply));
    }
    status.Update(server_->Tick(is_stopping_));
    status.Update(server_->Write());
    const bool has_received = ReadReplies();
    if (!status.ok()) server_.reset();
    return has_received;
  }

  bool ReadReplies() {
    std::array<char, 1 << 14> bytes;
    for (bool has_read = false;; has_read = true) {
      const ssize_t size =
          ::recv(socket_.get(), bytes.data(), bytes.size(), MSG_DONTWAIT);
      is_half_closed_ |= size == 0;
      if (size <= 0) return has_read;
      client_.Receive({bytes.data(), static_cast<size_t>(size)});
    }
  }

  // Sends the client's bytes in parts, until both sides have nothing to say.
  void Converse(size_t part = 1 << 14) {
    for (bool has_news = true; has_news;) {
      const std::string input = client_.TakeOutput();
      has_news = Turn({});
      for (size_t at = 0; at < input.size(); at += part) {
        has_news |= Turn(absl::string_view(input).substr(at, part));
      }
    }
  }

  enum class Client { kResponds, kIsSilent };

  // Returns false if the server has closed the connection.
  bool Pass(int seconds, Client client = Client::kResponds) {
    for (int i = 0; i < seconds; ++i) {
      clock_.Advance(absl::Seconds(1));
      Turn({});
      if (client == Client::kResponds) Converse();
    }
    return server_ != nullptr && !is_half_closed_;
  }

  void PingAfter(int seconds) {
    Pass(seconds);
    nghttp2_submit_ping(client_.http, 0, nullptr);
    Converse();
  }

  int32_t Hold(absl::string_view timeout = "9H") {
    const int32_t id = client_.Call("/hold", "", timeout);
    Converse();
    return id;
  }

  void Answer() {
    held_->Finish(absl::OkStatus(), std::make_shared<std::string>("rows"));
    Converse();
  }

  Methods methods_;
  FakeClock clock_;
  absl::Duration polled_at_;
  Budget budget_{size_t{1} << 30};
  Counter dropped_;
  std::shared_ptr<Mailbox> mailbox_ = std::make_shared<Mailbox>();
  std::shared_ptr<Call> held_;
  int ended_ = 0;
  bool is_stopping_ = false;
  std::vector<std::byte> scratch_ = std::vector<std::byte>(1 << 14);
  std::unique_ptr<ClientConnection> server_;

  Descriptor socket_;
  Http2Client client_;
  bool is_half_closed_ = false;
};

TEST_F(ClientConnectionTest, EachCallGetsItsOwnOutcome) {
  std::mt19937 random(1);
  const auto chance = [&](unsigned in) { return random() % in == 0; };
  for (int turn = 0; turn < 150; ++turn) {
    SCOPED_TRACE(turn);
    std::map<int32_t, std::string> expected;
    for (int i = 0; i < 12; ++i) {
      client_.padding = chance(8) ? random() % 200 : 0;
      const std::string request(random() % (chance(40) ? 40000 : 90), 'a' + i);
      const std::string timeout = absl::StrCat(1 + random() % 999, "m");
      const std::string other(chance(60) ? 20000 : 0, '~');  // two frames
      const bool fails = chance(3) && request.size() < 90;
      const int32_t id =
          client_.Call(fails ? "/fail" : "/echo", request, timeout, other);
      if (chance(8)) {
        nghttp2_submit_rst_stream(client_.http, 0, id, NGHTTP2_CANCEL);
      } else {
        expected[id] = absl::StrCat(fails ? "5" : "0" + timeout, request);
      }
    }
    Converse(size_t{7} << random() % 12);
    for (const auto& [id, outcome] : expected) {
      ASSERT_EQ(client_.TakeOutcome(id), outcome);
    }
  }
}

TEST_F(ClientConnectionTest, IgnoresTheResetOfACallThatWasNeverSent) {
  const int32_t id = Hold();
  for (const char& byte : std::string("\0\0\4\3\0\0\0\0\x63\0\0\0\x08", 13)) {
    Turn({&byte, 1});
  }
  Answer();
  EXPECT_EQ(client_.TakeOutcome(id), "0rows");
  EXPECT_TRUE(client_.goaways.empty());
}

TEST_F(ClientConnectionTest, EndsACallAtItsDeadline) {
  const int32_t id = Hold("3S");
  Pass(2);
  EXPECT_EQ(ended_, 0);
  Pass(1);
  EXPECT_EQ(ended_, 1);
  Answer();
  EXPECT_EQ(client_.TakeOutcome(id), "4the deadline has passed");
}

TEST_F(ClientConnectionTest, ResetsAnUnreadReplyAtItsDeadline) {
  client_.Set(NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, 2);
  const int32_t id = client_.Call("/echo", "rows", "3S");
  Turn(client_.TakeOutput());
  Pass(3, Client::kIsSilent);
  EXPECT_EQ(client_.calls[id].reset_code, NGHTTP2_CANCEL);
  EXPECT_EQ(server_->session().unsent_bytes(), 0U);
}

TEST_F(ClientConnectionTest, BlamesAClientOnlyForTheDelayThatTheLoopHasSeen) {
  const auto delay_of_next_call = [&] {
    client_.Call("/hold", "", "9H");
    Turn(client_.TakeOutput());
    return held_->reply_delay();
  };
  Hold();
  held_->Finish(absl::OkStatus(), std::make_shared<std::string>(4 << 20, 'r'));
  Turn({});                          // The reply now waits for the client.
  clock_.Advance(absl::Seconds(1));  // a stall of the server
  EXPECT_EQ(delay_of_next_call(), absl::ZeroDuration());
  EXPECT_GT(delay_of_next_call(), absl::ZeroDuration());
}

TEST_F(ClientConnectionTest, DisconnectsAClientThatNeverGreets) {
  EXPECT_TRUE(Pass(10, Client::kIsSilent));
  EXPECT_FALSE(Pass(1, Client::kIsSilent));
}

TEST_F(ClientConnectionTest, DisconnectsAClientThatTakesNoReply) {
  client_.Set(NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, 0);
  Hold();
  Answer();
  EXPECT_TRUE(Pass(30));
  EXPECT_FALSE(Pass(1));
}

TEST_F(ClientConnectionTest, PingsASilentClientAndDisconnectsItWithoutAReply) {
  Hold();
  EXPECT_TRUE(Pass(62));
  EXPECT_EQ(client_.pings, 2);
  EXPECT_TRUE(Pass(31 + 20, Client::kIsSilent));
  EXPECT_EQ(client_.pings, 3);
  EXPECT_FALSE(Pass(1, Client::kIsSilent));
  EXPECT_EQ(ended_, 1);
}

TEST_F(ClientConnectionTest, AllowsKeepalivePingsAndPingsBetweenReplies) {
  for (int i = 0; i < 10; ++i) PingAfter(5);
  for (int i = 0; i < 10; ++i) {
    client_.Call("/echo", "");
    PingAfter(0);
  }
  EXPECT_TRUE(client_.goaways.empty());
}

TEST_F(ClientConnectionTest, DisconnectsAtTheThirdEarlyPing) {
  Hold();
  for (int i = 0; i < 3; ++i) PingAfter(4);
  EXPECT_TRUE(client_.goaways.empty());
  PingAfter(4);
  EXPECT_EQ(client_.goaways, std::vector<uint32_t>{NGHTTP2_ENHANCE_YOUR_CALM});
  EXPECT_FALSE(Pass(1));
}

TEST_F(ClientConnectionTest, AsksAnIdleClientToLeave) {
  Hold();
  Pass(400);
  Answer();
  Pass(300);
  EXPECT_TRUE(client_.goaways.empty());
  Pass(1);
  EXPECT_EQ(client_.goaways.at(0), NGHTTP2_NO_ERROR);
}

TEST_F(ClientConnectionTest, ARenewalAnswersItsCallsAndLetsTheClientClose) {
  const int32_t id = Hold();
  Pass(4000);
  EXPECT_EQ(client_.goaways, std::vector<uint32_t>(2, NGHTTP2_NO_ERROR));
  Answer();
  EXPECT_EQ(client_.TakeOutcome(id), "0rows");
  EXPECT_TRUE(Pass(20));
  EXPECT_FALSE(Pass(1));
}

TEST_F(ClientConnectionTest, AStopAnswersItsCallsAndLetsTheClientClose) {
  const int32_t id = Hold();
  is_stopping_ = true;
  EXPECT_TRUE(Pass(10));
  Answer();
  EXPECT_EQ(client_.TakeOutcome(id), "0rows");
  EXPECT_TRUE(Pass(10));
}

TEST_F(ClientConnectionTest, AStopWaitsOnlyBrieflyForAnIdleClient) {
  Converse();
  is_stopping_ = true;
  EXPECT_TRUE(Pass(3, Client::kIsSilent));
  EXPECT_FALSE(Pass(1, Client::kIsSilent));
}

}  // namespace
}  // namespace paramo::rpc
