#include "server/rpc/http2_limits.h"

#include <dlfcn.h>
#include <nghttp2/nghttp2.h>

#include <array>

#include "common/base/check.h"

namespace paramo::rpc {
namespace {

// Requests must not wait in the client, where the server cannot refuse them.
constexpr int32_t kWindowBytes = 64 << 20;
constexpr uint32_t kFrameBytesMax = (16 << 20) - 1;

// nghttp2 1.67 and 1.68 close a connection after 1,000 suspicious frames, and
// count the DATA that was on its way when the server reset a stream. A few
// oversized requests have that many frames. Earlier versions lack the function,
// and the program may run with another version than it was built with.
void AllowDataAfterResets(nghttp2_option* option) {
  constexpr int kFirstFixedVersion = 0x014500;  // 1.69.0
  constexpr uint64_t kFramesMax = 1 << 16;      // 1 GiB in frames of 16 KiB
  using SetLimit = void (*)(nghttp2_option*, uint64_t burst, uint64_t rate);
  const auto set_limit = reinterpret_cast<SetLimit>(
      ::dlsym(RTLD_DEFAULT, "nghttp2_option_set_glitch_rate_limit"));
  if (set_limit != nullptr && nghttp2_version(kFirstFixedVersion) == nullptr) {
    set_limit(option, kFramesMax, kFramesMax);
  }
}

}  // namespace

nghttp2_session* CreateLimitedSession(
    const nghttp2_session_callbacks* callbacks, void* user) {
  nghttp2_option* option = nullptr;
  PARAMO_CHECK(nghttp2_option_new(&option) == 0);
  nghttp2_option_set_no_closed_streams(option, 1);
  nghttp2_option_set_stream_reset_rate_limit(option, kCallsPerConnectionMax,
                                             kResetsPerSecondMax);
  AllowDataAfterResets(option);
  nghttp2_session* http = nullptr;
  PARAMO_CHECK(nghttp2_session_server_new2(&http, callbacks, user, option) ==
               0);
  nghttp2_option_del(option);

  const auto settings = std::to_array<nghttp2_settings_entry>(
      {{NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, kCallsPerConnectionMax},
       {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, kWindowBytes},
       {NGHTTP2_SETTINGS_MAX_FRAME_SIZE, kFrameBytesMax},
       {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, kMetadataBytesPerCallMax},
       // Replies are then sent in order. Interleaved ones would all be late.
       {NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1}});
  nghttp2_submit_settings(http, 0, settings.data(), settings.size());
  nghttp2_session_set_local_window_size(http, 0, 0, kWindowBytes);
  return http;
}

}  // namespace paramo::rpc
