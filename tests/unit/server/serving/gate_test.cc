// nghttp2's client, which checks HPACK and flow control strictly, talks to a
// session that refuses most calls.
#include "server/rpc/gate.h"

#include <gtest/gtest.h>
#include <nghttp2/nghttp2.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <map>
#include <memory>
#include <random>
#include <string>

#include "absl/strings/str_cat.h"
#include "server/rpc/grpc_format.h"
#include "server/rpc/session.h"

namespace paramo::rpc {
namespace {

class Http2Client {
 public:
  struct Exchange {
    std::string unsent;
    std::map<std::string, std::string> headers;
    std::string data;
  };

  Http2Client() {
    nghttp2_session_callbacks* all = nullptr;
    nghttp2_session_callbacks_new(&all);
    nghttp2_session_callbacks_set_on_header_callback(all, OnHeader);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(all, OnData);
    nghttp2_session_callbacks_set_select_padding_callback(all, Pad);
    nghttp2_session_client_new(&http, all, this);
    nghttp2_session_callbacks_del(all);
    SetTableSize(4096);
    nghttp2_session_set_local_window_size(http, 0, 0, 100000);
  }
  ~Http2Client() { nghttp2_session_del(http); }

  void SetTableSize(uint32_t size) const {
    const nghttp2_settings_entry entry = {NGHTTP2_SETTINGS_HEADER_TABLE_SIZE,
                                          size};
    nghttp2_submit_settings(http, 0, &entry, 1);
  }

  int32_t Call(absl::string_view path, absl::string_view request,
               absl::string_view timeout = "1S", absl::string_view other = "") {
    const std::array headers = {Field(":path", path), Field("other", other),
                                Field("grpc-timeout", timeout)};
    const nghttp2_data_provider data = {{}, Provide};
    const int32_t id = nghttp2_submit_request(http, nullptr, headers.data(),
                                              headers.size(), &data, nullptr);
    const MessagePrefix prefix = MakePrefix(request.size());
    calls[id].unsent.assign(prefix.begin(), prefix.end());
    absl::StrAppend(&calls[id].unsent, request);
    Flush();
    return id;
  }

  void Flush() {
    const uint8_t* frame = nullptr;
    for (ssize_t size; (size = nghttp2_session_mem_send(http, &frame)) > 0;) {
      output.append(frame, frame + size);
    }
  }

  nghttp2_session* http = nullptr;
  std::map<int32_t, Exchange> calls;
  std::string output;
  size_t padding = 0;

 private:
  static Http2Client& Of(void* user) {
    return *static_cast<Http2Client*>(user);
  }
  static nghttp2_nv Field(absl::string_view name, absl::string_view value) {
    const auto bytes = [](absl::string_view text) {
      return reinterpret_cast<uint8_t*>(const_cast<char*>(text.data()));
    };
    return {bytes(name), bytes(value), name.size(), value.size(), 0};
  }
  static int OnHeader(nghttp2_session*, const nghttp2_frame* frame,
                      const uint8_t* name, size_t name_size,
                      const uint8_t* value, size_t size, uint8_t, void* user) {
    auto& headers = Of(user).calls[frame->hd.stream_id].headers;
    headers[std::string(name, name + name_size)].assign(value, value + size);
    return 0;
  }
  static int OnData(nghttp2_session*, uint8_t, int32_t id, const uint8_t* data,
                    size_t size, void* user) {
    Of(user).calls[id].data.append(data, data + size);
    return 0;
  }
  static ssize_t Pad(nghttp2_session*, const nghttp2_frame* frame, size_t most,
                     void* user) {
    return std::min(frame->hd.length + Of(user).padding, most);
  }
  static ssize_t Provide(nghttp2_session*, int32_t id, uint8_t* buffer,
                         size_t room, uint32_t* flags, nghttp2_data_source*,
                         void* user) {
    std::string& unsent = Of(user).calls[id].unsent;
    const size_t size = unsent.copy(reinterpret_cast<char*>(buffer), room);
    if (unsent.erase(0, size).empty()) *flags |= NGHTTP2_DATA_FLAG_EOF;
    return size;
  }
};

// "/full" refuses every call. "/echo" returns the timeout and the request.
// "/fail" returns the request as an error, which enters HPACK's table.
class GateTest : public testing::Test {
 protected:
  GateTest() {
    methods_["/full"].admit = [this](const Preview&) {
      ++refusals_;
      ++decisions_;
      return absl::ResourceExhaustedError(reason_);
    };
    methods_["/full"].count_refusals = [this](size_t n) { refusals_ += n; };
    methods_["/full"].has_priority = [](absl::string_view request) {
      return request == "first";
    };
    methods_["/fail"].handler = [](const auto& call, const auto& request) {
      call->Finish(absl::NotFoundError(request));
    };
    methods_["/denied"].handler = [](auto, auto) { ADD_FAILURE(); };
    methods_["/echo"].handler = [](const auto& call, const auto& request) {
      const auto timeout = absl::ToInt64Milliseconds(call->timeout());
      call->Finish(absl::OkStatus(), std::make_shared<std::string>(
                                         absl::StrCat(timeout, "m", request)));
    };
    methods_["/echo"].admit = [](const Preview&) { return absl::OkStatus(); };
    methods_["/echo"].has_priority = methods_["/full"].has_priority;
    methods_["/echo"].may_be_buffered = true;
    Converse();
  }

  // Returns the number of buffered calls after this one has arrived.
  size_t Send(absl::string_view path, absl::string_view request) {
    last_id_ = client_.Call(path, request);
    EXPECT_TRUE(session_.Receive(std::exchange(client_.output, {}), {}).ok());
    return buffered_;
  }

  void StartRefusing() {
    for (int i = 0; i < 3; ++i) BypassesNghttp2("a");
  }

  // Delivers the client's bytes in parts, until both sides have nothing to say.
  void Converse(size_t part = 1 << 20) {
    for (client_.Flush(); !client_.output.empty(); client_.Flush()) {
      const std::string input = std::exchange(client_.output, {});
      for (size_t at = 0; at < input.size(); at += part) {
        ASSERT_EQ(session_.Receive(input.substr(at, part), {}),
                  absl::OkStatus());
        if (at % 7 == 6) {
          ASSERT_TRUE(session_.OpenBuffered(1).ok());
        }
      }
      ASSERT_TRUE(session_.OpenBuffered(SIZE_MAX).ok());
      Mailbox::Contents mail;
      mailbox_->Take(mail);
      for (Reply& reply : mail.replies) session_.Deliver(std::move(reply));
      sent_.clear();
      ASSERT_TRUE(session_.Produce(sent_, SIZE_MAX).ok());
      const auto* bytes = reinterpret_cast<const uint8_t*>(sent_.data());
      ASSERT_GE(nghttp2_session_mem_recv(client_.http, bytes, sent_.size()), 0);
    }
    ASSERT_TRUE(nghttp2_session_check_request_allowed(client_.http));
  }

  std::string Outcome(int32_t id) {
    auto call = std::move(client_.calls.extract(id).mapped());
    return absl::StrCat(call.headers["grpc-status"],
                        call.headers["grpc-message"],
                        absl::ClippedSubstr(call.data, sizeof(MessagePrefix)));
  }

  // nghttp2 would answer the ping first.
  bool BypassesNghttp2(absl::string_view request) {
    nghttp2_submit_ping(client_.http, 0, nullptr);
    const int32_t id = client_.Call("/full", request);
    Converse();
    EXPECT_EQ(Outcome(id), "8" + reason_);
    return Frame::Parse(sent_).type == NGHTTP2_HEADERS;
  }

  std::string reason_ = std::string(300, 'a');
  size_t refusals_ = 0;
  int decisions_ = 0;
  Methods methods_;
  FakeClock clock_;
  Budget budget_{size_t{1} << 30};
  Counter dropped_;
  std::atomic<size_t> buffered_ = 0;
  std::shared_ptr<Mailbox> mailbox_ = std::make_shared<Mailbox>();
  Session session_{
      {methods_, clock_, budget_, 1 << 20, budget_, dropped_, buffered_},
      std::make_shared<Caller>(Caller{mailbox_}),
      [](absl::string_view path) {
        return path == "/denied" ? absl::PermissionDeniedError("")
                                 : absl::OkStatus();
      }};
  Http2Client client_;
  std::string sent_;
  int32_t last_id_ = 0;
};

TEST_F(GateTest, EachCallGetsItsOwnOutcome) {
  std::mt19937 random(1);
  const auto chance = [&](unsigned in) { return random() % in == 0; };
  for (int turn = 0; turn < 1500; ++turn) {
    SCOPED_TRACE(turn);
    reason_.assign(1 + turn / 10, 'a');
    std::map<int32_t, std::string> expected;
    size_t refused = refusals_;
    if (chance(5)) {
      const std::string text(random() % 400, 'x');
      expected[client_.Call("/fail", text)] = "5" + text;
    }
    for (int i = 0; i < 12; ++i) {
      if (chance(200)) client_.SetTableSize(chance(2) ? 0 : random() % 4096);
      client_.padding = chance(8) ? random() % 200 : 0;
      const std::string request(random() % (chance(40) ? 40000 : 90), 'a' + i);
      const std::string timeout =
          absl::StrCat(chance(3) ? random() % 999 : 7, "m");
      const std::string other(chance(60) ? 20000 : 0, '~');  // two frames
      const std::string path = chance(3)    ? "/echo"
                               : chance(20) ? "/denied"
                                            : "/full";
      const int32_t id = client_.Call(path, request, timeout, other);
      refused += path == "/full" ? 1 : 0;
      if (chance(8)) nghttp2_submit_window_update(client_.http, 0, id, 5);
      if (chance(2)) nghttp2_submit_window_update(client_.http, 0, 0, 5);
      if (chance(8)) {
        nghttp2_submit_rst_stream(client_.http, 0, id, NGHTTP2_CANCEL);
      } else if (path == "/echo") {
        expected[id] = absl::StrCat("0", timeout, request);
      } else {
        expected[id] = path == "/full" ? "8" + reason_ : "7";
      }
    }
    ASSERT_NO_FATAL_FAILURE(Converse(size_t{1} << random() % 20));
    for (const auto& [id, outcome] : expected) ASSERT_EQ(Outcome(id), outcome);
    ASSERT_EQ(refusals_, refused);
  }
}

TEST_F(GateTest, ReturnsTheWindowOfRefusedCalls) {
  const std::string request(16000, 'a');
  for (int i = 0; i < 5000; ++i) {  // more than the connection's 64 MiB
    ASSERT_EQ(BypassesNghttp2(request), i > 1);
  }
}

TEST_F(GateTest, RepeatsARefusalInThirteenBytes) {
  for (int i = 0; i < 3; ++i) {
    const int32_t id = client_.Call("/full", "a");
    Converse();
    EXPECT_EQ(Outcome(id), "8" + reason_);
  }
  EXPECT_EQ(sent_.size(), 13U);
}

TEST_F(GateTest, RepeatsARefusalToAClientWithoutATable) {
  client_.SetTableSize(0);
  for (int i = 0; i < 3; ++i) EXPECT_EQ(BypassesNghttp2("a"), i > 0);
}

TEST_F(GateTest, ExtendsARefusalOnlyToCallsWithNoBetterChance) {
  const auto decides_again = [&](const char* request, const char* timeout) {
    decisions_ = 0;
    client_.Call("/full", "12345", "2S");
    client_.Call("/full", request, timeout);
    Converse();
    return decisions_ - 1;
  };
  EXPECT_EQ(decides_again("abcde", "2S"), 0);
  EXPECT_EQ(decides_again("larger", "1S"), 0);
  EXPECT_EQ(decides_again("less", "2S"), 1);
  EXPECT_EQ(decides_again("abcde", "3S"), 1);
  EXPECT_EQ(decides_again("first", "2S"), 1);
  EXPECT_EQ(refusals_, 10U);
}

TEST_F(GateTest, BuffersCallsOnlyAfterARecentRefusal) {
  EXPECT_EQ(Send("/echo", "a"), 0U);
  StartRefusing();
  StartRefusing();  // The reply above has changed HPACK's table.
  EXPECT_EQ(Send("/echo", "b"), 1U);
  const int32_t first = last_id_;
  EXPECT_EQ(Send("/full", "-"), 1U);
  EXPECT_EQ(Send("/echo", "c"), 2U);
  const int32_t second = last_id_;
  clock_.Advance(absl::Milliseconds(100));
  ASSERT_TRUE(session_.OpenBuffered(1).ok());
  clock_.Advance(absl::Milliseconds(400));
  EXPECT_EQ(Send("/echo", "d"), 0U);
  BypassesNghttp2("a");
  // The time in the buffer counts against the timeout.
  EXPECT_EQ(Outcome(first), "0900mb");
  EXPECT_EQ(Outcome(second), "0500mc");
}

TEST_F(GateTest, OtherCallsDoNotWaitBehindBufferedOnes) {
  StartRefusing();
  EXPECT_EQ(Send("/echo", "a"), 1U);
  EXPECT_EQ(Send("/echo", "first"), 0U);
  EXPECT_EQ(Send("/echo", "a"), 1U);
  EXPECT_EQ(Send("/echo", std::string(600, 'a')), 0U);
  EXPECT_EQ(Send("/echo", "a"), 1U);
  EXPECT_EQ(Send("/fail", "a"), 0U);
}

TEST_F(GateTest, OccasionalSplitCallsDoNotFlushTheBuffer) {
  const auto send_split = [&] {
    client_.Call("/echo", "split");
    for (const char& byte : std::exchange(client_.output, {})) {
      EXPECT_TRUE(session_.Receive({&byte, 1}, {}).ok());
    }
    return buffered_.load();
  };
  StartRefusing();
  EXPECT_EQ(Send("/echo", "a"), 1U);
  EXPECT_EQ(send_split(), 2U);
  EXPECT_EQ(Send("/full", "a"), 2U);
  EXPECT_EQ(send_split(), 3U);
  EXPECT_EQ(send_split(), 0U);
}

TEST_F(GateTest, LimitsTheBufferedBytes) {
  StartRefusing();
  size_t most = 0;
  for (int i = 0; i < 1500; ++i) {
    most = std::max(most, Send("/echo", std::string(488, 'a')));
  }
  EXPECT_EQ(most, 512U);  // of 512 bytes each, with their frames
}

TEST_F(GateTest, IgnoresFramesForACallThatWasNeverSent) {
  for (const uint8_t type : {NGHTTP2_RST_STREAM, NGHTTP2_WINDOW_UPDATE}) {
    std::string frame(kFrameHeaderBytes + 4, '\1');
    Frame{4, type, 0, 99}.Write(frame.data());
    client_.output += frame;
    const int32_t id = client_.Call("/echo", "a");
    Converse();
    EXPECT_EQ(Outcome(id), "01000ma");
  }
}

TEST_F(GateTest, RefusesOversizedHeadersBeforeTheyArrive) {
  const absl::string_view header("\1\0\1\1\4\0\0\0\1", kFrameHeaderBytes);
  EXPECT_EQ(session_.Receive(header, {}).message(),
            "the headers of a call exceed 65536 bytes");
}

}  // namespace
}  // namespace paramo::rpc
