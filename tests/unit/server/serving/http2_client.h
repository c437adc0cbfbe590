// nghttp2's client, which checks HPACK and flow control strictly, without I/O.
#pragma once

#include <gtest/gtest.h>
#include <nghttp2/nghttp2.h>

#include <algorithm>
#include <array>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "server/rpc/grpc_format.h"

namespace paramo::rpc {

class Http2Client {
 public:
  struct Exchange {
    std::string unsent;
    std::map<std::string, std::string> headers;
    std::string data;
    int64_t reset_code = -1;
  };

  Http2Client() {
    nghttp2_session_callbacks* all = nullptr;
    nghttp2_session_callbacks_new(&all);
    nghttp2_session_callbacks_set_on_header_callback(all, OnHeader);
    nghttp2_session_callbacks_set_on_data_chunk_recv_callback(all, OnData);
    nghttp2_session_callbacks_set_on_frame_recv_callback(all, OnFrame);
    nghttp2_session_callbacks_set_select_padding_callback(all, Pad);
    nghttp2_session_client_new(&http, all, this);
    nghttp2_session_callbacks_del(all);
    Set(NGHTTP2_SETTINGS_HEADER_TABLE_SIZE, 4096);
  }
  ~Http2Client() { nghttp2_session_del(http); }
  Http2Client(const Http2Client&) = delete;
  Http2Client& operator=(const Http2Client&) = delete;

  void Set(int32_t setting, uint32_t value) const {
    const nghttp2_settings_entry entry = {setting, value};
    nghttp2_submit_settings(http, 0, &entry, 1);
  }

  int32_t Call(absl::string_view path, absl::string_view request,
               absl::string_view timeout = "1H", absl::string_view other = "") {
    const std::array headers = {Field(":method", "POST"),
                                Field(":scheme", "http"),
                                Field(":path", path),
                                Field(":authority", "serving"),
                                Field("content-type", "application/grpc"),
                                Field("other", other),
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

  // Returns the bytes for the server.
  std::string TakeOutput() {
    Flush();
    return std::exchange(output_, {});
  }

  void Receive(absl::string_view bytes) const {
    ASSERT_GE(
        nghttp2_session_mem_recv(
            http, reinterpret_cast<const uint8_t*>(bytes.data()), bytes.size()),
        0);
  }

  // Returns the status code, its text and the reply, and forgets the call.
  std::string TakeOutcome(int32_t id) {
    auto call = std::move(calls.extract(id).mapped());
    return absl::StrCat(call.headers["grpc-status"],
                        call.headers["grpc-message"],
                        absl::ClippedSubstr(call.data, sizeof(MessagePrefix)));
  }

  nghttp2_session* http = nullptr;
  std::map<int32_t, Exchange> calls;
  size_t padding = 0;
  int pings = 0;                  // from the server
  std::vector<uint32_t> goaways;  // their error codes

 private:
  void Flush() {
    const uint8_t* frame = nullptr;
    for (ssize_t size; (size = nghttp2_session_mem_send(http, &frame)) > 0;) {
      output_.append(frame, frame + size);
    }
  }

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
  static int OnFrame(nghttp2_session*, const nghttp2_frame* frame, void* user) {
    Http2Client& self = Of(user);
    if (frame->hd.type == NGHTTP2_PING && frame->hd.flags == 0) {
      ++self.pings;
    } else if (frame->hd.type == NGHTTP2_GOAWAY) {
      self.goaways.push_back(frame->goaway.error_code);
    } else if (frame->hd.type == NGHTTP2_RST_STREAM) {
      self.calls[frame->hd.stream_id].reset_code = frame->rst_stream.error_code;
    }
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

  std::string output_;
};

}  // namespace paramo::rpc
